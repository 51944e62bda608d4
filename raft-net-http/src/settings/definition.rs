//! Describes a setting, whether of the framework or of a program.

/// The definition of one setting. [`Values`](super::Values) has an example.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// Name in the configuration file. For `node_id`, the environment variable is `RAFT_NODE_ID`, and the
    /// option is `--node-id`.
    pub name: &'static str,
    /// Default value, or empty if there is none.
    pub default: &'static str,
    /// Example for the reference file, if there is no default.
    pub example: &'static str,
    /// Whether a node needs this setting to start.
    pub required: bool,
    /// Help text.
    pub about: &'static str,
}

impl Definition {
    /// Defines a setting with a default.
    pub const fn new(name: &'static str, default: &'static str, about: &'static str) -> Definition {
        Definition { name, default, example: "", required: false, about }
    }

    /// Defines a setting that every node needs.
    pub const fn required(name: &'static str, example: &'static str, about: &'static str) -> Definition {
        Definition { name, default: "", example, required: true, about }
    }

    /// Defines a setting that can be missing.
    pub const fn optional(name: &'static str, example: &'static str, about: &'static str) -> Definition {
        Definition { name, default: "", example, required: false, about }
    }
}
