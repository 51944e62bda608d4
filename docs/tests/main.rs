//! Tests that compare the book with the code, in one binary. The directory `tutorial` contains the programs
//! that the pages show.

mod book;
mod bugs;
mod clients;
mod deploy;
mod figure_2;
mod guides;
mod monitoring;
mod operate;
mod own_settings;
mod programs;
mod reference;
#[expect(dead_code, reason = "the target `slow` runs the sessions that start programs")]
mod session;
mod storage;
mod storyboards;
mod template;
mod tutorial;

use raft_harness::ports;
