//! Tools that are public only for the tests of the framework. Any release can change them.

pub use crate::{
    mutants::{FOLDER, Mutant},
    suite::runtime::{mail::messages_sent_together_arrive_in_few_batches, time::a_timer_never_fires_early},
    trace_hash::TraceHash,
};

pub mod bare_cores {
    pub use crate::bare_cores::*;
}

pub mod script {
    pub use crate::script::*;
}

pub mod search {
    pub use crate::search::*;
}

pub mod site {
    pub use crate::site::*;
}
