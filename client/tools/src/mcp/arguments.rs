//! Adapts the arguments that hosts and models really send to a tool's schema.

use rmcp::model::{JsonObject, Tool};

use crate::base::Outcome;
use crate::base::json::json;

/// Longer names are neither compared nor reported in full.
const NAME_BYTES_MAX: usize = 64;
const REPORTED_NAMES_MAX: usize = 16;

/// Corrects unambiguous mistakes that models make in arguments.
pub fn normalize(tool: &str, arguments: &mut JsonObject) {
    // Models pass unused arguments as null or as an empty string.
    arguments.retain(|name, it| !it.is_null() && (it != "" || name.ends_with("text")));
    // Accept numbers sent as "5" or 5.0.
    for name in ["limit", "offset"] {
        if let Some(it) = arguments.get_mut(name)
            && let Ok(number) =
                it.to_string().trim_matches('"').trim_end_matches(".0").parse::<u32>()
        {
            *it = json!(number);
        }
    }
    if tool == "merge"
        && !arguments.contains_key("name")
        && let Some(branch) = arguments.remove("branch")
    {
        arguments.insert("name".to_owned(), branch);
    }
}

/// Returns the names of unknown arguments, such as Gemini CLI's `wait_for_previous`.
///
/// Fails for one that looks like a misspelling of an omitted argument: ignoring `brnach` would
/// write to the main state, and ignoring `old_string` would append instead of replacing.
pub fn ignored(tool: &Tool, arguments: &JsonObject) -> Outcome<Vec<String>> {
    let known = tool.input_schema["properties"].as_object().expect("every tool has arguments");
    let mut ignored = Vec::new();
    for name in arguments.keys().filter(|it| !known.contains_key(*it)) {
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        let mut omitted = known.keys().filter(|it| !arguments.contains_key(*it));
        if let Some(meant) = omitted.find(|it| resembles(&name.to_lowercase(), it)) {
            return Err(format!("wrong arguments: unknown field `{name}`: use `{meant}`").into());
        }
        if let Some(remedy) = why_not_ignored(&tool.name, &name.to_lowercase(), arguments) {
            return Err(format!("wrong arguments: unknown field `{name}`: {remedy}").into());
        }
        ignored.push(name.to_owned());
    }
    ignored.truncate(REPORTED_NAMES_MAX);
    Ok(ignored)
}

/// Returns a remedy if ignoring an argument could make a call change something else than intended.
fn why_not_ignored(tool: &str, name: &str, arguments: &JsonObject) -> Option<&'static str> {
    let mentions = |words: &[&str]| words.iter().any(|word| name.contains(word));
    let appends = tool == "edit_file" && !arguments.contains_key("old_text");
    if name == "branch" {
        Some("this tool takes `name`, and no `branch`")
    } else if mentions(&["branch"]) {
        Some("name the branch with one of this tool's own arguments")
    } else if mentions(&["dry", "preview", "simulate"]) {
        Some("there is no dry run, but `compare` shows what a merge or rollback would change")
    } else if appends
        && mentions(&["search", "find", "replace", "match", "pattern", "orig", "text"])
    {
        Some("give the passage to replace as `old_text`")
    } else {
        None
    }
}

fn resembles(given: &str, known: &str) -> bool {
    let first_word = known.split('_').next().unwrap_or(known);
    let without_prefix = ["next_", "from_", "in_"].iter().find_map(|it| given.strip_prefix(it));
    known.len() > 2
        && (without_prefix.unwrap_or(given).starts_with(first_word)
            || strsim::osa_distance(given, known) <= 1)
}
