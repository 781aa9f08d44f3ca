//! [`Site`]: a cluster with the servers of one kind of service, and a client for each kind.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use holdfast_service_names::Kind;
use holdfast_testkit_cluster::{Cluster, wait_for};
use holdfast_testkit_etcd::Target;
use holdfast_testkit_random::Prng;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

use crate::world::HOLDFAST;

/// Too long for an S3 store to keep it in its index.
const ITEM_BYTES: usize = 512 << 10;
/// An item of a table has at most 400 KB.
const TABLE_ITEM_BYTES: usize = 384 << 10;

pub struct Site {
    pub kind: Kind,
    pub cluster: Cluster,
    runtime: Runtime,
}

/// Stores numbered items, as files, keys, objects or items of a table.
pub struct User<'a> {
    site: &'a Site,
    service: &'a str,
    client: Client,
}

enum Client {
    Mount(PathBuf),
    Etcd(holdfast_testkit_etcd::Client),
    S3(holdfast_testkit_s3::Client),
    Tables(holdfast_testkit_tables::Client),
}

impl Site {
    /// With a new backup store, and with the access log.
    pub fn start(kind: Kind) -> Site {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| &*directory.path().join(name).display().to_string().leak();
        let key_file = path("key");
        let environment = [
            ("HOLDFAST_BACKUP_STORE", path("store")),
            ("HOLDFAST_BACKUP_KEY_FILE", key_file),
            ("HOLDFAST_LOG", "info,access_log=debug"),
        ];
        let site = Site::start_in(directory, kind, &environment);
        site.cluster.run(&["backup", "key", "new", "--output", key_file]).unwrap();
        site.run("backup store create");
        site
    }

    /// With the same backup store.
    pub fn start_another(&self) -> Site {
        Site::start_in(tempfile::tempdir().unwrap(), self.kind, &self.cluster.environment)
    }

    fn start_in(directory: tempfile::TempDir, kind: Kind, environment: &[(&'static str, &'static str)]) -> Site {
        let options = ["--nodes=1", "--disk-size=8Gi", "--sparse", "--serve", kind.command()];
        let cluster = Cluster::start_in(directory, HOLDFAST, &options, environment).unwrap();
        Site { kind, cluster, runtime: Builder::new_current_thread().enable_all().build().unwrap() }
    }

    /// `KIND` in the line stands for the command of the services.
    pub fn attempt(&self, line: &str) -> Result<String> {
        self.cluster.run(&line.replace("KIND", self.kind.command()).split(' ').collect::<Vec<_>>())
    }

    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        self.attempt(line).unwrap()
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"))).unwrap()
    }

    /// Returns the refusal.
    #[track_caller]
    pub fn refused(&self, line: &str, words: &str) -> String {
        let refusal = self.attempt(line).unwrap_err().to_string();
        assert!(refusal.contains(words), "{refusal}");
        refusal
    }

    /// The value of the series of `holdfast_service_METRIC` that the service `app` has, with these further labels.
    pub fn metric(&self, metric: &str, labels: &str) -> Result<f64> {
        let page = self.cluster.metrics_of_servers()?;
        let series = format!("holdfast_service_{metric}{{kind=\"{}\",name=\"app\"{labels}}} ", self.kind.command());
        Ok(page
            .lines()
            .find_map(|line| line.strip_prefix(&series))
            .with_context(|| format!("{series} in {page}"))?
            .parse()?)
    }

    pub fn create(&self, service: &str, size: &str) {
        self.run(&format!("KIND create {service} --size {size} --replicas 1"));
        if self.kind == Kind::S3Store {
            self.run(&format!("s3 bucket create {service} data"));
            self.run(&format!("s3 key create {service} user"));
            self.run(&format!("s3 key allow {service} user data write"));
        }
        if self.kind == Kind::TableStore {
            self.run(&format!("tables key create {service} user"));
            self.runtime.block_on(self.connect(service).tables().create_table("data")).unwrap();
        }
    }

    pub fn connect<'a>(&'a self, service: &'a str) -> User<'a> {
        User { site: self, service, client: wait_for("the service accepts a client", || self.client(service)).unwrap() }
    }

    fn client(&self, service: &str) -> Result<Client> {
        let _entered = self.runtime.enter();
        let dir = self.cluster.dir().join(format!("client-{service}"));
        let path = dir.to_str().unwrap();
        Ok(match self.kind {
            Kind::Share => {
                self.cluster.run(&["attach", service, "--share", path])?;
                Client::Mount(dir)
            }
            Kind::Keyspace => {
                let exports = self.cluster.json(&["keyspace", "credentials", service, "--dir", path, "--json"])?;
                let url = exports["ETCDCTL_ENDPOINTS"].as_str().filter(|url| !url.is_empty()).context("no endpoint")?;
                Client::Etcd(Target::with_tls(vec![url.to_owned()], &dir, &dir)?.client(0)?)
            }
            Kind::S3Store => {
                let (urls, _) = self.cluster.s3_store(service)?;
                let [id, secret, authority] = self.cluster.s3_key(service, "user")?;
                Client::S3(holdfast_testkit_s3::Client::new(urls, &id, &secret, &authority)?)
            }
            Kind::TableStore => {
                let [id, secret, authority] = self.cluster.store_key("tables", service, "user")?;
                let (urls, _) = self.cluster.store("tables", service)?;
                Client::Tables(holdfast_testkit_tables::Client::new(urls, &id, &secret, &authority)?)
            }
        })
    }
}

impl User<'_> {
    pub fn try_put(&self, item: u64) -> Result<()> {
        let runtime = &self.site.runtime;
        match &self.client {
            Client::Mount(dir) => {
                let mut file = fs::File::create(dir.join(item.to_string()))?;
                file.write_all(&content(item))?;
                Ok(file.sync_all()?)
            }
            Client::Etcd(client) => Ok(runtime.block_on(client.put(&item.to_string(), content(item))).map(drop)?),
            Client::S3(client) => runtime.block_on(client.put(&format!("data/{item}"), content(item))).map(drop),
            Client::Tables(client) => runtime.block_on(client.put("data", &item.to_string(), &text(item))),
        }
    }

    pub fn put(&self, item: u64) {
        wait_for("the item is stored", || self.try_put(item)).unwrap();
    }

    /// Of the first ten items, it must have exactly these.
    #[track_caller]
    pub fn assert_items(&self, items: &[u64]) {
        for item in 0..10 {
            let found = wait_for("a read is answered", || self.get(item)).unwrap();
            let expected = || if self.site.kind == Kind::TableStore { text(item).into_bytes() } else { content(item) };
            assert!(found == items.contains(&item).then(expected), "{}: item {item} differs", self.service);
        }
    }

    pub fn delete_from_table(&self, item: u64) {
        self.site.runtime.block_on(self.tables().delete("data", &item.to_string())).unwrap();
        assert!(self.get(item).unwrap().is_none());
    }

    fn tables(&self) -> &holdfast_testkit_tables::Client {
        let Client::Tables(client) = &self.client else { panic!("{} is no table store", self.service) };
        client
    }

    fn get(&self, item: u64) -> Result<Option<Vec<u8>>> {
        let runtime = &self.site.runtime;
        match &self.client {
            Client::Mount(dir) => {
                let path = dir.join(item.to_string());
                Ok(if path.try_exists()? { Some(fs::read(path)?) } else { None })
            }
            Client::Etcd(client) => Ok(runtime.block_on(client.get(&item.to_string()))?.1.map(|it| it.value.to_vec())),
            Client::S3(client) => {
                let reply = runtime.block_on(client.send(&format!("GET /data/{item}"), &[], ""))?;
                let code = reply.code();
                ensure!(code == "OK" || code == "NoSuchKey", "{code}");
                Ok((code == "OK").then(|| reply.body.to_vec()))
            }
            Client::Tables(client) => {
                Ok(runtime.block_on(client.get("data", &item.to_string()))?.map(String::into_bytes))
            }
        }
    }
}

impl Drop for User<'_> {
    fn drop(&mut self) {
        if let Client::Mount(_) = self.client {
            let _ = self.site.cluster.output(&["detach", self.service, "--force"]);
        }
    }
}

fn content(item: u64) -> Vec<u8> {
    let mut content = vec![0; ITEM_BYTES];
    Prng::new(item).fill(&mut content);
    content
}

fn text(item: u64) -> String {
    format!("{item:8}").repeat(TABLE_ITEM_BYTES / 8)
}
