//! Dispatches tool calls to their handlers.

use std::sync::Arc;

use cairn_client::{Client, Error};
use cairn_protocol::database_name::{NAME_RULE, is_valid_branch_name};
use rmcp::model::{
    CallToolRequestParams, CallToolResponse, CallToolResult, ContentBlock, Implementation,
    JsonObject, ListToolsResult, PaginatedRequestParams, ServerCapabilities, ServerConfig, Tool,
};
use rmcp::service::RequestContext;
use rmcp::{ErrorData, RoleServer, ServerHandler};
use tokio::sync::Semaphore;

use super::connection::Connection;
use super::log::log;
use super::pagination::Page;
use super::recall::Recall;
use super::search::embedder::{Embedder, back_off};
use super::search::index::Index;
use super::search::indexer::{Indexer, Scope};
use super::tools::{self, Call, Kind};
use super::{arguments, compare, deletion, files, memories, merge};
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
    connection: Arc<Connection>,
    indexer: Arc<Indexer>,
    tools: Arc<[Tool]>,
    permits: Arc<Semaphore>,
}

impl Server {
    pub fn start(connection: Connection, embedder: Option<Embedder>) -> Server {
        let server = Server {
            connection: Arc::new(connection),
            tools: tools::all(embedder.is_some()).into(),
            indexer: Arc::new(Indexer::new(embedder)),
            permits: Arc::new(Semaphore::new(CONCURRENT_CALLS_MAX)),
        };
        tokio::spawn(server.clone().index_once_connected());
        server
    }

    async fn index_once_connected(self) {
        for failures in 0.. {
            match self.scope(None).await {
                Ok(main) => return self.indexer.request_pass(&main).await,
                Err(why) if failures == 0 => log(&why.to_string()),
                Err(_) => back_off(failures).await,
            }
        }
    }

    async fn scope(&self, branch: Option<&str>) -> Outcome<Scope> {
        let db = match branch {
            Some(name) => self.branch(name).await?,
            None => self.connection.client().await?.clone(),
        };
        Ok(Scope { db, branch: branch.map(str::to_owned) })
    }

    /// Returns a handle for a branch. Validation confines the name to this database's branches.
    async fn branch(&self, name: &str) -> Outcome<Client> {
        if !is_valid_branch_name(name.as_bytes()) {
            return Err(format!("a branch's name is {NAME_RULE}").into());
        }
        Ok(self.connection.client().await?.database(format!("/{name}")))
    }

    async fn call(&self, tool: &Tool, mut given: JsonObject) -> Outcome<Json> {
        arguments::normalize(&tool.name, &mut given);
        let ignored = arguments::ignored(tool, &given)?;
        let branch = given.remove("branch");
        let call = serde_json::from_value(json!({&*tool.name: given}));
        let call = call.map_err(|error| format!("wrong arguments: {error}"))?;
        let scope = self.scope(branch.as_ref().map(|it| it.as_str().unwrap_or_default())).await?;
        let _permit = self.permits.acquire().await?;
        let outdates_entries =
            matches!(call, Call::Delete { .. } | Call::Merge { .. } | Call::Rollback { .. });
        let mut result = self.dispatch(&scope, call).await?;
        if outdates_entries {
            self.indexer.catch_up(&scope).await;
        }
        if !ignored.is_empty() {
            result["ignored_arguments"] = json!(ignored);
        }
        Ok(result)
    }

    async fn dispatch(&self, scope: &Scope, call: Call) -> Outcome<Json> {
        let (db, indexer) = (&scope.db, &*self.indexer);
        let files = files::Files { scope, indexer };
        match call {
            Call::Remember { text } => memories::remember(indexer, scope, text).await,
            Call::Recall { query, by, limit, offset } => {
                Recall::new(indexer, scope, offset, limit).run(query.as_deref(), by).await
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
                Index::Basic.ensure(db).await?;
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
            Call::Merge { name, prefer } => {
                merge::merge(db, &self.branch(&name).await?, prefer).await
            }
            Call::Rollback { snapshot } => {
                let undo = history::rollback(db, &snapshot).await?;
                Ok(json!({"snapshot": snapshot, "undo": undo}))
            }
        }
    }

    async fn delete(&self, files: &files::Files<'_>, kind: Kind, name: &str) -> Outcome<Json> {
        let db = &files.scope.db;
        let (deleted, key) = match kind {
            Kind::Memory => {
                let key = format!("{}{name}", memories::KEY_PREFIX);
                (db.del([&key]).await?, Some(key))
            }
            Kind::File => {
                let key = files::key_of(name)?;
                (files.delete(&key).await?, Some(key))
            }
            Kind::Snapshot => db.db_drop(name).await.map(|()| (1, None))?,
            Kind::Branch => self.branch(name).await?.db_forget().await.map(|()| (1, None))?,
        };
        if deleted == 0 {
            return Err(
                "nothing has that name: recall gives the ids, and list_files the paths".into()
            );
        }
        Ok(match key {
            Some(key) => deletion::report(self.connection.client().await?, name, &key).await,
            None => json!({"deleted": name}),
        })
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
        "NOBASE" => {
            "it is unknown which changes of this branch the main state lacks, so it was kept: \
             copy what you need from it, then delete it"
        }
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
        let Some(tool) = self.tools.iter().find(|tool| tool.name == call.name) else {
            return Err(ErrorData::invalid_params(
                "there is no such tool: tools/list names them",
                None,
            ));
        };
        let result = match self.call(tool, call.arguments.unwrap_or_default()).await {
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
