//! Dispatches tool calls to their handlers.

use std::sync::Arc;

use cairn_client::{Client, Error};
use cairn_protocol::database_name::{NAME_BYTES_MAX, is_valid_branch_name};
use rmcp::model::{
    CallToolRequestParams, CallToolResponse, CallToolResult, ContentBlock, Implementation,
    JsonObject, ListToolsResult, PaginatedRequestParams, ServerCapabilities, ServerConfig, Tool,
};
use rmcp::service::RequestContext;
use rmcp::{ErrorData, RoleServer, ServerHandler};
use tokio::sync::Semaphore;

use super::pagination::Page;
use super::tools::{self, Call, Kind};
use super::{compare, files, memories, merge};
use crate::base::Outcome;
use crate::base::json::{Json, json, time_to_json};
use crate::history;

/// Maximum number of concurrent tool calls; further calls wait. This bounds the connections to the
/// node and the contention on a file.
const CONCURRENT_CALLS_MAX: usize = 8;
/// Maximum size of an error message, which may quote an argument of any length.
const ERROR_BYTES_MAX: usize = 8 << 10;

#[derive(Clone)]
pub struct Server {
    main: Client,
    tools: Arc<[Tool]>,
    permits: Arc<Semaphore>,
}

impl Server {
    pub fn new(main: Client) -> Server {
        Server {
            main,
            tools: tools::all().into(),
            permits: Arc::new(Semaphore::new(CONCURRENT_CALLS_MAX)),
        }
    }

    /// Returns a handle for a branch. Validation confines the name to this database's branches.
    fn branch(&self, name: &str) -> Outcome<Client> {
        if !is_valid_branch_name(name.as_bytes()) {
            return Err(format!(
                "a branch's name has 1 to {NAME_BYTES_MAX} letters, digits and characters from \
                 _-.:@+="
            )
            .into());
        }
        Ok(self.main.database(format!("/{name}")))
    }

    async fn dispatch(&self, tool: &str, mut arguments: JsonObject) -> Outcome<Json> {
        tools::normalize_arguments(tool, &mut arguments);
        let branch = tools::takes_branch(tool).then(|| arguments.remove("branch")).flatten();
        let db = &match &branch {
            Some(name) => self.branch(name.as_str().unwrap_or_default())?,
            None => self.main.clone(),
        };
        let files = files::Files { db, is_branch: branch.is_some() };
        let call = serde_json::from_value(json!({tool: arguments}));
        let _permit = self.permits.acquire().await?;
        match call.map_err(|error| format!("wrong arguments: {error}"))? {
            Call::Remember { text } => memories::remember(db, &text).await,
            Call::Recall { query, limit, offset } => {
                memories::recall(db, query.as_deref(), offset, limit).await
            }
            Call::ListFiles { prefix, after } => files.list(&prefix, &after).await,
            Call::ReadFile { path, offset } => files.read(&path, offset as usize).await,
            Call::WriteFile { path, text, version } => files.write(&path, &text, version).await,
            Call::EditFile { path, old_text, new_text } => {
                files.edit(&path, &old_text, &new_text).await
            }
            Call::Delete { kind, name } => self.delete(&files, kind, &name).await,
            Call::Snapshot { name } => {
                db.call::<u64>(history::snapshot(&name, false)).await?;
                Ok(json!({"snapshot": name}))
            }
            // Models pass `main` as `branch` to mean the main state, so the name is reserved.
            Call::Branch { name, .. } if name == "main" => {
                Err("`main` would be taken for the main state: choose another name".into())
            }
            Call::Branch { name, snapshot } => {
                // Create the index before branching. If only the branch had it, the merge would add
                // it to the main database, where searches would miss existing memories until it was
                // backfilled.
                memories::ensure_index(db).await?;
                db.db_branch_named(&name, snapshot.as_deref().map(str::as_bytes), None).await?;
                Ok(json!({"branch": name}))
            }
            Call::History { offset } => {
                let log = history::log(db).await?;
                let entries = log.iter().filter_map(history_entry).skip(offset as usize);
                Ok(Page::of(entries).finish("history", offset, false))
            }
            Call::Compare { snapshot, offset } => {
                compare::compare(db, snapshot.as_deref(), offset).await
            }
            Call::Merge { name, prefer } => merge::merge(db, &self.branch(&name)?, prefer).await,
            Call::Rollback { snapshot } => {
                let undo = history::rollback(db, &snapshot).await?;
                Ok(json!({"snapshot": snapshot, "undo": undo}))
            }
        }
    }

    async fn delete(&self, files: &files::Files<'_>, kind: Kind, name: &str) -> Outcome<Json> {
        let db = files.db;
        let deleted = match kind {
            Kind::Memory => db.del([format!("{}{name}", memories::KEY_PREFIX)]).await?,
            Kind::File => files.delete(name).await?,
            Kind::Snapshot => db.db_drop(name).await.map(|()| 1)?,
            Kind::Branch => self.branch(name)?.db_forget().await.map(|()| 1)?,
        };
        if deleted == 0 {
            return Err(
                "nothing has that name: recall gives the ids, and list_files the paths".into()
            );
        }
        Ok(json!({"deleted": name}))
    }
}

/// Converts a history entry for the agent. Returns `None` for an unnamed branch, which no tool can
/// address.
fn history_entry(entry: &Json) -> Option<Json> {
    let (kind, name) = (entry["kind"].as_str()?, entry["name"].as_str()?);
    let name = if kind == "branch" { name.split_once('/')?.1 } else { name };
    Some(json!({kind: name, "made": time_to_json(&entry["made_ms"])}))
}

/// Adapts an error for agents: the server's hints name commands that they cannot run.
fn advice(error: &Error) -> Option<&'static str> {
    Some(match error.code()? {
        "NOSUCHDB" => {
            "there is no such branch: history lists them. Leave `branch` out for the main state"
        }
        "NOSUCHSNAPSHOT" => "there is no such snapshot: history lists them. A branch has its own",
        "SNAPSHOTEXISTS" | "BRANCHEXISTS" => "that name is taken: choose another",
        "SNAPSHOTLIMIT" | "BRANCHLIMIT" => "there are too many snapshots or branches: delete one",
        "OOM" => "the database is full (OOM): delete memories, files, snapshots or branches",
        "TIMELIMIT" => "that took too long (TIMELIMIT), and changed nothing: do less at once",
        _ => return None,
    })
}

impl ServerHandler for Server {
    fn get_info(&self) -> ServerConfig {
        ServerConfig::new(ServerCapabilities::builder().enable_tools().build())
            .with_server_info(Implementation::new("cairn", env!("CARGO_PKG_VERSION")))
            .with_instructions(tools::INSTRUCTIONS)
    }

    async fn list_tools(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> Result<ListToolsResult, ErrorData> {
        Ok(ListToolsResult::with_all_items(self.tools.to_vec()))
    }

    async fn call_tool(
        &self,
        call: CallToolRequestParams,
        _: RequestContext<RoleServer>,
    ) -> Result<CallToolResponse, ErrorData> {
        if !self.tools.iter().any(|tool| tool.name == call.name) {
            return Err(ErrorData::invalid_params(
                "there is no such tool: tools/list names them",
                None,
            ));
        }
        let result = match self.dispatch(&call.name, call.arguments.unwrap_or_default()).await {
            Ok(json) => CallToolResult::success(vec![ContentBlock::text(json.to_string())]),
            Err(error) => {
                let advice = error.downcast_ref().and_then(advice);
                let mut why = advice.map_or_else(|| error.to_string(), str::to_owned);
                why.truncate(why.floor_char_boundary(ERROR_BYTES_MAX));
                CallToolResult::error(vec![ContentBlock::text(why)])
            }
        };
        Ok(result.into())
    }
}
