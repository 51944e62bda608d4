//! Reads and checks `backup_to`, and fetches a `restore` that is a URL.

use std::{fs, path::PathBuf};

use config::{Value, ValueKind};
use raft_actor_protocol::{internal::without_mark, is_blank, parse_path};

use super::{Settings, Values};
use crate::backups::{
    fetch::{as_url, copy_of, download, is_copy, newest_in, on_thread},
    location::Location,
};

/// The settings that can be a URL.
const URL_SETTINGS: [&str; 2] = ["backup_to", "restore"];

/// Returns a path or a URL. Unlike [`Values::path`], it never repeats an invalid URL.
pub(super) fn read_location(values: &mut Values, name: &str) -> Option<PathBuf> {
    let Some(url) = values.take_text_if(name, |text| Location::is_url(unquoted(text))) else {
        return values.path(name);
    };
    parse_location(values, name, &url).map(PathBuf::from)
}

/// Reads `backup_to` without touching its directory.
pub(super) fn read_destination(values: &mut Values, name: &str) -> Option<String> {
    let is_text = |text: &str| !is_blank(text) && !text.contains(char::REPLACEMENT_CHARACTER);
    let Some(text) = values.take_text_if(name, is_text) else {
        return values.path(name).map(|path| path.display().to_string());
    };
    if Location::is_off(unquoted(&text)) {
        return None;
    }
    let location: String = parse_location(values, name, &text)?;
    let path = parse_path(location).map_err(|error| values.report(format!("{name}: {error}")));
    path.ok().map(|path| path.display().to_string())
}

fn parse_location(values: &mut Values, name: &str, text: &str) -> Option<String> {
    let location = Location::parse(unquoted(text)).map_err(|it| values.report(format!("{name}: {it}")));
    location.ok().map(|location| location.to_string())
}

fn unquoted(text: &str) -> &str {
    without_mark(without_mark(text).trim_matches(|it: char| it.is_whitespace() || "\"'".contains(it)))
}

/// Returns the value of a setting without credentials. A URL that had some is still invalid.
pub(super) fn printable_value(name: &str, value: &Value) -> Value {
    let is_secret = |text: &str| Location::is_url(unquoted(text)) && Location::may_have_secret(text);
    match &value.kind {
        ValueKind::String(text) if URL_SETTINGS.contains(&name) && is_secret(text) => "s3://[hidden]@".into(),
        _ => value.clone(),
    }
}

impl Settings {
    /// Checks what a node needs to start. A destination that is unavailable must not keep it from serving.
    pub(super) fn check_backup_to(&self) -> Result<Option<Location>, String> {
        let Some(text) = self.raft.backup_to.as_ref().filter(|_| !self.raft.drill) else { return Ok(None) };
        let location: Location = Location::parse(text)?;
        if let Location::Directory(path) = &location
            && let (Ok(path), Ok(data)) = (std::path::absolute(path), std::path::absolute(&self.data))
            && path.starts_with(data)
        {
            return Err(format!(
                "{location} is in the data directory, and would be lost with it; use another one"
            ));
        }
        on_thread(|| location.open().map(drop)).map_err(|error| error.to_string())?;
        Ok(Some(location))
    }

    /// Returns the local file for the value of `restore`. Downloads a URL into the data directory, where the
    /// copy stays until a start without the setting, because a sharded node reads it after its start.
    pub(super) fn fetch_restore(
        &self,
        restore: Option<PathBuf>,
        has_data: bool,
        is_sharded: bool,
    ) -> Result<Option<PathBuf>, String> {
        let Some(restore) = restore else {
            let files = fs::read_dir(&self.data).into_iter().flatten().flatten();
            for copy in files.filter(|it| is_copy(&it.file_name().to_string_lossy())) {
                let (file, reason) = (copy.path().display().to_string(), "the setting `restore` is gone");
                if fs::remove_file(&file).is_ok() {
                    tracing::info!(file, reason, "deleted a downloaded backup");
                }
            }
            return Ok(None);
        };
        let Some(url) = as_url(&restore) else {
            return match (!has_data).then(|| newest_in(&Location::Directory(restore.clone()))).flatten() {
                Some(advice) if self.raft.self_repair => {
                    tracing::warn!("restore: {advice}");
                    Ok(Some(restore))
                }
                Some(advice) => Err(format!("restore: {advice}")),
                None => Ok(Some(restore)),
            };
        };
        let copy: PathBuf = copy_of(url, &self.data);
        // A sharded node has data before it has copied all shards.
        if !has_data || (is_sharded && !copy.exists()) {
            match download(url, &self.data) {
                // With `self_repair`, the node needs no backup if its cluster runs.
                Err(error) if !has_data && !copy.exists() && !self.raft.self_repair => {
                    return Err(format!("restore: {error}"));
                }
                Err(error) => tracing::warn!(error, "continuing without a new download"),
                Ok(()) => {}
            }
        }
        Ok(Some(copy))
    }
}
