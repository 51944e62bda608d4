//! Items that are public only for the other crates of the framework. Any release can change them.

use std::{
    fs::File,
    io::{self, ErrorKind},
    path::Path,
};

pub use crate::{
    codec::{
        comparison::check_unchanged,
        digest::{build_id, build_of, request_fingerprint, request_hash},
        message_pack::command_text,
    },
    environment::runtime::time::Backoff,
    model::{
        error::{postcard_error::PostcardError, shortage::is_shortage, wording::*},
        receipt::{is_receipt, read_receipt},
        status::{problems::*, release::*},
    },
    node::{
        archive::BackupNode,
        client::keyed::KeyRefusal,
        creation::{has_begun_with, has_history},
        feed::FeedHistory,
        survey::{ReplicaContents, StoredReplica},
    },
    state::{
        exactly_once::keys::KeyedRequest,
        state_machine::{
            allowance::Allowance,
            backend::{
                AnswerInView, Backend, DatabaseFailure, DatabaseMonitor, DatabaseWork, ReadView,
                SharedMonitor,
            },
            blame::outside_command,
            info::MachineInfo,
            key_backend::{CHUNK_PREFIX, ChunkReader, ChunkStore, KEY_PREFIX, KeyBackend, VisitChunk},
            named_outbox::outbox_name,
            records::{KeyRecords, POSITION, position_in},
            result::{add_changed_row, is_first_application},
            tables::{ApplyCorrection, Corrected, CorrectedRow, Correction, TableInfo, TableState},
        },
    },
};

pub mod actor {
    pub use crate::environment::runtime::{actor::*, mailbox::*};
}

pub mod backup {
    pub use crate::codec::backup_file::layout::*;
}

pub mod backups {
    pub use crate::backups::{
        Backups,
        archive::reader::{Archive, Check, Origin, Playback},
        consent::Chosen,
        destination::{Content, Destination, Files, Reading},
        name::{ARCHIVE, Name, shown_seconds, shown_time},
        overview::Overview,
        refusal::{Refusal, Target, Way, quoted},
        schedule::Schedule,
    };
}

pub mod execution {
    pub use crate::{model::executed::*, state::state_machine::execution::*};
}

pub mod host {
    pub use crate::{
        host::{Host, data::*, start::*},
        node::joining::Admission,
    };
}

pub mod missing {
    pub use crate::model::status::missing::*;
}

pub mod notation {
    pub use crate::actors::trace::notation::*;
}

pub mod offline {
    pub use crate::backups::offline::*;
}

/// Flushes the directory of a backup or an export. Some shares refuse that, and offer nothing in its place.
pub fn sync_shared_directory(directory: &Path) -> io::Result<()> {
    match File::open(directory.join("."))?.sync_all() {
        Err(error) if [ErrorKind::InvalidInput, ErrorKind::Unsupported].contains(&error.kind()) => Ok(()),
        synced => synced,
    }
}

/// Describes an error or a panic of the application in one line of limited length.
pub fn reason_of(failure: std::thread::Result<crate::StateMachineError>) -> String {
    crate::codec::guard::reason_of(failure)
}

pub fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    crate::model::error::panic_message(panic)
}
