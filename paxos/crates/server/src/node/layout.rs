//! Checks a node's settings and data directory against the program, and finds its cluster.

use std::{io::Read, sync::Arc};

use paxos::ClusterId;

use crate::{
    backup,
    common::{
        Program,
        failure::{Failure, Result},
        net::PeerTls,
        node::{
            BackupIdentity, ConfigError, Launch, Manifest, Mismatch, Setup, StartError, check_data_directory,
            require_tcp,
        },
        platform::{Prober, Startup, System},
    },
    config::Config,
    data_dir::DataDir,
    definition::Definition,
};

/// What the program, and not its operator, decides about a cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(crate) program: Program,
    /// 0 if the service is not sharded.
    pub(crate) shards: u16,
}

impl Layout {
    pub(crate) const fn of<R: 'static>(definition: &Definition<R>) -> Self {
        Self { program: definition.program, shards: definition.state.shards() }
    }

    /// An import is a restore from another kind of file.
    fn setup(self, config: &Config) -> Result<Setup> {
        let mut node = config.node.clone();
        node.restore = node.restore.or(config.import.clone());
        let prober = Prober {
            platform: Arc::new(System(self.program.plugins)),
            security: config.security(self.program)?,
        };
        let (restore_flag, identify_backup) = match config.import {
            Some(_) => ("--import", None),
            None => ("--restore", Some(identify_backup as _)),
        };
        Ok(Setup {
            program: self.program,
            config: node,
            groups: Some(self.shards + 1),
            is_witness: false,
            is_sharded: self.shards > 0,
            prober,
            restore_flag,
            identify_backup,
        })
    }

    /// Validates the settings without opening a port or the data directory.
    pub(crate) fn check_settings(self, config: &Config) -> Result<()> {
        config.check(self.program)?;
        // The nodes of a sharded service are clients of each other's shards.
        if self.shards > 0 {
            require_tcp(self.program, "a sharded service")?;
        }
        match config.peer_tls() {
            PeerTls::Prefer if self.shards > 0 => Err(Failure::usage(
                "a sharded service does not support --tls-peers prefer; restart all nodes at once with require",
            )),
            PeerTls::Require if self.shards > 0 && config.tls_peer_name.is_none() => {
                Err(ConfigError::Requires("TLS between the nodes of a sharded service", "--tls-peer-name")
                    .into())
            }
            _ => Ok(()),
        }
    }

    /// Runs the startup checks that write nothing and contact no other node.
    pub(crate) fn check(self, config: &Config) -> Result<()> {
        self.check_settings(config)?;
        if !self.is_adopted(config)? {
            check_data_directory(&self.setup(config)?).map_err(|error| self.explain(error))?;
        }
        Ok(())
    }

    /// Runs the same checks for a witness.
    pub(crate) fn witness_setup(self, config: &Config) -> Result<Setup> {
        if self.shards > 0 {
            return Err(Failure::usage("a sharded service has no witnesses; omit --witness"));
        }
        self.check_settings(config)?;
        if self.is_adopted(config)? {
            return Err(Failure::usage("--witness needs a --data-dir without data"));
        }
        let setup = Setup { is_witness: true, ..self.setup(config)? };
        check_data_directory(&setup)?;
        Ok(setup)
    }

    /// Whether the directory is that of a program that has assembled its node from the library's parts. Fails if it
    /// holds any other data without a manifest.
    fn is_adopted(self, Config { node, .. }: &Config) -> Result<bool> {
        let program = self.program;
        let data = DataDir::new(program, &node.data_dir);
        if !node.storage.is_durable() || Manifest::read(program, &data.root)?.is_some() {
            return Ok(false);
        }
        let advice = match data.data().next() {
            None => return Ok(false),
            Some(found) if found != data.log() => {
                format!(
                    "move {} away, and pass it to --import if it is the service's database",
                    found.display()
                )
            }
            Some(_) if self.shards > 0 => "a sharded service cannot take it over".into(),
            Some(_)
                if node.cluster.is_none() && node.restore.is_none() && node.advertised_peer().is_some() =>
            {
                return Ok(true);
            }
            Some(_) => "to take over that node, pass its --id and --peer, and no --cluster".into(),
        };
        let root = data.root.display();
        Err(Failure::usage(format!(
            "the data directory {root} holds data but no {program}.json; {advice}; or choose another --data-dir"
        )))
    }

    pub(super) async fn find_cluster(self, config: &Config, startup: &Startup) -> Result<Launch> {
        let setup = self.setup(config)?;
        if self.is_adopted(config)? {
            let name = config.node.cluster_name.as_deref().unwrap_or(self.program.name);
            return Ok(Launch::adopt(setup, ClusterId::from_name(name)));
        }
        let mut launch = Launch::new(setup, startup).await.map_err(|error| self.explain(error))?;
        launch.manifest = launch.manifest.sharded_if(self.shards > 0);
        Ok(launch)
    }

    /// A service has no flag for its number of groups.
    fn explain(self, error: StartError) -> Failure {
        let (owner, groups) = match &error {
            StartError::Mismatch(_, Mismatch::Setting { flag: "--groups", stored, .. }) => {
                ("data directory", stored)
            }
            StartError::Config(ConfigError::ClusterDiffers { flag: "--groups", actual, .. }) => {
                ("cluster", actual)
            }
            _ => return error.into(),
        };
        let found = groups.parse::<u16>().unwrap_or_default().saturating_sub(1);
        Failure::usage(format!(
            "this program has {} shards, but the {owner} has {found}; run the program that created it",
            self.shards
        ))
    }
}

fn identify_backup(program: Program, from: &mut dyn Read) -> anyhow::Result<BackupIdentity> {
    let header = backup::open(program, from)?.0;
    Ok(BackupIdentity { id: header.id, groups: header.shards.saturating_add(1) })
}
