//! `cairn tenant`: the command-line interface to CAIRN.TENANT.

mod args;
mod usage;

use std::collections::BTreeSet;

use cairn_client::commands::tenants::{Credentials, TenantLimits};
use cairn_client::{Client, Options};

pub use args::Args;
use args::TenantCommand;

use crate::base::Outcome;
use crate::base::json::json;
use crate::base::terminal::{Report, warn};

pub async fn run(args: Args, options: Options) -> Outcome {
    let client = Client::open(options.clone()).await?;
    let report = match args.order {
        TenantCommand::Create { name, limits } => {
            login(client.tenant_create(&name, limits.to_tenant_limits()).await?)
        }
        TenantCommand::Renew { name, keep_old } => {
            login(client.tenant_renew(&name, keep_old).await?)
        }
        TenantCommand::List => list(&client).await?,
        TenantCommand::Info { name } => {
            let name = name.or_else(|| options.username.clone()).ok_or("give a tenant's name")?;
            Report::fields(usage::total_usage(&client, &options, &name).await?)
        }
        TenantCommand::Set { name, limits } => {
            if limits.to_tenant_limits() == TenantLimits::default() {
                return Err("give a limit to change: --help lists them".into());
            }
            client.tenant_set(&name, limits.to_tenant_limits()).await?;
            done("changed", &name)
        }
        TenantCommand::Suspend { name } => {
            client.tenant_suspend(&name).await?;
            done("suspended", &name)
        }
        TenantCommand::Resume { name } => {
            client.tenant_resume(&name).await?;
            done("resumed", &name)
        }
        TenantCommand::Delete { name, yes: false } => {
            return Err(format!("this deletes {name} with all of its data: add --yes").into());
        }
        TenantCommand::Delete { name, yes: true } => {
            if !client.tenant_delete(&name).await? {
                return Err(format!("there is no tenant {name}").into());
            }
            done("deleted", &name)
        }
    };
    report.print(args.json)
}

fn done(verb: &str, name: &str) -> Report {
    Report::line(format!("{verb} {name}"), json!({verb: name}))
}

/// Only the URL goes to stdout, so that scripts can capture it.
fn login(credentials: Credentials) -> Report {
    let Credentials { name, token, url, database, warning, .. } = credentials;
    if let Some(warning) = &warning {
        warn(warning);
    }
    let json =
        json!({"name": name, "token": token, "url": url, "database": database, "warning": warning});
    Report::line(url, json)
}

async fn list(client: &Client) -> Outcome<Report> {
    let (mut names, mut cursor) = (BTreeSet::<String>::new(), 0);
    loop {
        let (next, page) = client.tenant_list(cursor).await?;
        names.extend(page);
        if next == 0 {
            return Ok(Report { json: json!({"tenants": names}), lines: Vec::from_iter(names) });
        }
        cursor = next;
    }
}
