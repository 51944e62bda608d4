// The program of chapter 6, with the faulty library of chapter 9.

#[expect(unreachable_pub, reason = "in the tutorial, this module is a library")]
#[path = "lib.rs"]
mod jobqueue;

include!("../../6/src/main.rs");
