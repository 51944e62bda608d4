#![doc = include_str!("../README.md")]

pub mod api;
pub mod client;
pub mod commands;
pub mod logs;
pub mod settings;
pub mod sharded;
pub mod store;
