//! Options for Redis's data files: their names, whether to load them, and when to write an RDB
//! file.

use std::collections::BTreeSet;

use cairn_engine::Server;

use super::values::yes_no;

/// Redis's default save points.
const DEFAULT_SAVE_POINTS: [SavePoint; 3] = [
    SavePoint { seconds: 3600, changes: 1 },
    SavePoint { seconds: 300, changes: 100 },
    SavePoint { seconds: 60, changes: 10_000 },
];

/// A `save` rule. A save is due once both thresholds are reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavePoint {
    /// Time since the last save.
    pub seconds: u64,
    /// Changes since the last save.
    pub changes: u64,
}

/// Settings for Redis's data files: Cairn's options, plus fields named after Redis's directives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisFiles {
    /// `--load-redis-files`.
    pub loads: bool,
    /// `--skip-unsupported`.
    pub skips_unsupported: bool,
    /// `--save-rdb`; None is `auto`.
    pub save_rdb: Option<bool>,
    /// `--save-rdb-for`; None is `auto`.
    pub save_for: Option<Server>,
    /// `--save-rdb-accept-loss`.
    pub accepts_loss: bool,
    /// Whether SAVE writes an RDB file. Set when the node starts.
    pub writes_rdb: bool,
    /// Whether the node also saves unasked, as Redis does by default. Set when the node starts.
    pub keeps_rdb: bool,
    /// The name of the RDB file.
    pub dbfilename: String,
    /// The name of a single AOF, and the prefix of the files of a multi-part AOF.
    pub appendfilename: String,
    /// The directory of a multi-part AOF.
    pub appenddirname: String,
    /// The `appendonly` directive, if given.
    pub appendonly: Option<bool>,
    /// Whether to load a truncated AOF up to its last complete command.
    pub aof_load_truncated: bool,
    /// The directives that were given.
    pub given: BTreeSet<String>,
    /// The `save` rules; `None` if the directive was not given.
    save_points: Option<Vec<SavePoint>>,
}

impl Default for RedisFiles {
    fn default() -> RedisFiles {
        RedisFiles {
            loads: true,
            skips_unsupported: false,
            save_rdb: None,
            save_for: None,
            accepts_loss: false,
            writes_rdb: false,
            keeps_rdb: false,
            dbfilename: "dump.rdb".to_owned(),
            appendfilename: "appendonly.aof".to_owned(),
            appenddirname: "appendonlydir".to_owned(),
            appendonly: None,
            aof_load_truncated: true,
            given: BTreeSet::new(),
            save_points: None,
        }
    }
}

impl RedisFiles {
    /// Returns the names of the RDB file, the AOF and the AOF's directory.
    pub fn names(&self) -> [&str; 3] {
        [&self.dbfilename, &self.appendfilename, &self.appenddirname]
    }

    /// Returns the rules that trigger a background RDB save.
    pub fn save_points(&self) -> &[SavePoint] {
        self.save_points.as_deref().unwrap_or(if self.keeps_rdb {
            &DEFAULT_SAVE_POINTS
        } else {
            &[]
        })
    }

    /// Whether the directives ask for an RDB file: by save points, or by a name and Redis's default
    /// points.
    pub fn asks_for_rdb(&self) -> bool {
        self.save_points.as_ref().map_or(self.given.contains("dbfilename"), |all| !all.is_empty())
    }

    /// Whether the node saves at save points and at shutdown.
    pub fn saves_automatically(&self) -> bool {
        self.writes_rdb && (self.keeps_rdb || !self.save_points().is_empty())
    }

    /// Applies a directive. Returns false if it is unrelated to Redis's files.
    pub(super) fn apply(&mut self, name: &str, value: &str) -> Result<bool, String> {
        match name {
            "dbfilename" => set_file_name(&mut self.dbfilename, value)?,
            "appendfilename" => set_file_name(&mut self.appendfilename, value)?,
            "appenddirname" => set_file_name(&mut self.appenddirname, value)?,
            "appendonly" => self.appendonly = Some(yes_no(value)?),
            "aof-load-truncated" => self.aof_load_truncated = yes_no(value)?,
            // As in Redis, `save` lines accumulate, and an empty one clears the earlier ones.
            "save" => match parse_save_points(value)? {
                points if points.is_empty() => self.save_points = Some(points),
                points => self.save_points.get_or_insert_default().extend(points),
            },
            _ => return Ok(false),
        }
        self.given.insert(name.to_owned());
        Ok(true)
    }

    /// Handles CONFIG GET of an RDB parameter. Returns `None` for other parameters, or if the node
    /// writes no RDB file.
    pub(super) fn get(&self, name: &str) -> Option<String> {
        let text = |point: &SavePoint| format!("{} {}", point.seconds, point.changes);
        match name {
            _ if !self.writes_rdb => None,
            "dbfilename" => Some(self.dbfilename.clone()),
            "save" => Some(self.save_points().iter().map(text).collect::<Vec<_>>().join(" ")),
            _ => None,
        }
    }

    /// Handles CONFIG SET of an RDB parameter. Returns `None` whenever `get` does.
    pub(super) fn set(&mut self, name: &str, value: &str) -> Option<Result<(), String>> {
        // Remember `appendonly yes`: CONFIG REWRITE will write it to the file, so a Redis later
        // started with that file will look for an AOF.
        if name == "appendonly" && yes_no(value) == Ok(true) {
            self.appendonly = Some(true);
        }
        let current = self.get(name)?;
        Some(match name {
            "save" => parse_save_points(value).map(|points| self.save_points = Some(points)),
            _ if value == current => Ok(()),
            _ => Err("can't set protected config".to_owned()),
        })
    }
}

/// Validates and sets a file name. An empty value is ignored, since CONFIG GET returns it on a node
/// without such files.
fn set_file_name(name: &mut String, value: &str) -> Result<(), String> {
    if value.contains('/') || [".", ".."].contains(&value) {
        return Err("it takes a name within `dir`, not a path".to_owned());
    }
    if !value.is_empty() {
        value.clone_into(name);
    }
    Ok(())
}

fn parse_save_points(text: &str) -> Result<Vec<SavePoint>, String> {
    let numbers: Option<Vec<u64>> = text.split_whitespace().map(|word| word.parse().ok()).collect();
    match numbers.as_deref().map(<[u64]>::as_chunks) {
        Some((pairs, [])) => {
            Ok(pairs.iter().map(|&[seconds, changes]| SavePoint { seconds, changes }).collect())
        }
        _ => Err("Invalid save parameters".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn save_lines_add_up_and_config_set_replaces_them() {
        let mut files = RedisFiles { writes_rdb: true, keeps_rdb: true, ..RedisFiles::default() };
        assert_eq!(files.get("save").as_deref(), Some("3600 1 300 100 60 10000"));
        for (line, wanted) in [("9 1", "9 1"), ("5 2 1 3", "9 1 5 2 1 3"), ("", ""), ("7 7", "7 7")]
        {
            assert_eq!(files.apply("save", line), Ok(true));
            assert_eq!(files.get("save").as_deref(), Some(wanted));
        }
        assert_eq!(files.set("save", "1 1"), Some(Ok(())));
        assert_eq!(files.get("save").as_deref(), Some("1 1"));
        assert!(files.apply("save", "60").is_err() && files.apply("save", "60 -1").is_err());
        assert!(files.apply("dbfilename", "../dump.rdb").is_err());
    }
}
