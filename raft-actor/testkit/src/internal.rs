//! Tools that are public only for the tests of the framework. Any release can change them.

pub use crate::suite::runtime::{
    mail::messages_sent_together_arrive_in_few_batches, time::a_timer_never_fires_early,
};

pub mod site {
    pub use crate::site::*;
}
