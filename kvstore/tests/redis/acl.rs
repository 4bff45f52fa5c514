//! Authentication and ACL permissions.

use base64::prelude::{BASE64_STANDARD, Engine};
use kvstore_testkit::{Cluster, HOST, eventually, http, run};
use redis::{Connection, RedisResult, cmd};

/// Connects with `user` as the credentials in the URL, for example `name:password@`.
fn client(cluster: &Cluster, node: usize, user: &str) -> RedisResult<Connection> {
    redis::Client::open(format!("redis://{user}{HOST}:{}/", cluster.resp[node - 1]))?.get_connection()
}

fn ask(client: &mut Connection, line: &str) -> Result<redis::Value, String> {
    let words: Vec<&str> = line.split(' ').collect();
    cmd(words[0]).arg(&words[1..]).query(client).map_err(|error| error.to_string())
}

/// The HTTP status of `path`, with optional `user:password` credentials.
fn http_status(port: u16, path: &str, login: Option<&str>) -> u16 {
    let header = login.map(|login| format!("Authorization: Basic {}", BASE64_STANDARD.encode(login)));
    http::get_with(port, path, header.as_deref().as_slice()).expect("HTTP is served").status
}

#[test]
#[ignore = "slow"]
fn a_user_is_replicated_to_all_nodes_and_its_permissions_are_enforced() {
    let cluster = Cluster::start(3, &["--storage", "wal", "--groups", "2"]);
    let mut admin = cluster.connect(1);
    ask(&mut admin, "ACL SETUSER app on >s3cret ~app:* +@all -@dangerous -@admin").unwrap();
    ask(&mut admin, "SET other 1").unwrap();

    // The new ACL user reaches the other nodes asynchronously.
    let mut app = eventually("the user is known", || client(&cluster, 3, "app:s3cret@"));
    ask(&mut app, "SET app:1 x").unwrap();
    for (line, expected) in [
        ("GET other", "No permissions to access a key"),
        ("MGET app:1 other", "No permissions to access a key"),
        ("FLUSHALL", "User app has no permissions to run the 'flushall' command"),
        ("KV.MEMBER LIST", "no permissions to run the 'kv.member|list' command"),
        ("SHUTDOWN", "no permissions to run the 'shutdown' command"),
        ("ACL LIST", "no permissions to run the 'acl|list' command"),
    ] {
        let error = ask(&mut app, line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
    // Queued commands are checked too, and a denied one aborts the transaction.
    ask(&mut app, "MULTI").unwrap();
    ask(&mut app, "SET other 2").unwrap_err();
    assert!(ask(&mut app, "EXEC").unwrap_err().contains("previous errors"));
    assert_eq!(ask(&mut admin, "GET other").unwrap(), redis::Value::BulkString(b"1".into()));
    let error = client(&cluster, 3, "app:wrong@").err().expect("a refusal").to_string();
    assert!(error.contains("uthentication") || error.contains("WRONGPASS"), "{error}");

    // Commands queued before the permissions changed are checked again.
    ask(&mut app, "MULTI").unwrap();
    ask(&mut app, "SET app:1 y").unwrap();
    ask(&mut admin, "ACL SETUSER app -set").unwrap();
    eventually("the other node has the new permissions", || {
        let mut other = client(&cluster, 3, "app:s3cret@").map_err(|error| error.to_string())?;
        ask(&mut other, "SET app:2 x").map_or_else(|_| Ok(()), |set| Err(format!("{set:?}")))
    });
    assert!(ask(&mut app, "EXEC").unwrap_err().contains("permissions have changed"));
    ask(&mut admin, "ACL SETUSER app +set").unwrap();
    assert!(ask(&mut admin, "CLIENT KILL USER nobody").unwrap_err().contains("No such user"));
    // A password may contain a space and a parenthesis.
    cmd("CONFIG").arg(&["SET", "requirepass", "my (secret"]).exec(&mut admin).unwrap();
    cmd("AUTH").arg("my (secret").exec(&mut client(&cluster, 2, "default:my%20(secret@").unwrap()).unwrap();

    // From now on, every client must authenticate.
    ask(&mut admin, "CONFIG SET requirepass hunter2").unwrap();
    let mut anonymous = eventually("the other nodes require the password", || {
        let mut anonymous = client(&cluster, 2, "")?;
        match ask(&mut anonymous, "GET other") {
            Err(error) if error.contains("Authentication required") => Ok(anonymous),
            other => Err(redis::RedisError::from((redis::ErrorKind::Client, "wait", format!("{other:?}")))),
        }
    });
    ask(&mut anonymous, "AUTH nobody x").unwrap_err();
    ask(&mut anonymous, "AUTH hunter2").unwrap();
    ask(&mut anonymous, "GET other").unwrap();
    let log = format!("{:?}", ask(&mut anonymous, "ACL LOG").unwrap());
    assert!(log.contains("nobody") && !log.contains("hunter2"), "{log}");
    let list = format!("{:?}", ask(&mut anonymous, "ACL LIST").unwrap());
    assert!(list.contains("user app on #") && !list.contains("s3cret"), "{list}");

    // HTTP requires authentication too, except for health probes.
    let get = |path: &str, login| http_status(cluster.http[1], path, login);
    assert_eq!(get("/livez", None), 200);
    assert_eq!((get("/metrics", None), get("/status", Some("default:no"))), (401, 401));
    assert_eq!((get("/metrics", Some("default:hunter2")), get("/status", Some("app:s3cret"))), (200, 401));

    ask(&mut anonymous, "ACL DELUSER app").unwrap();
    eventually("the user's connection is closed", || match ask(&mut app, "GET app:1") {
        Err(_) => Ok(()),
        Ok(found) => Err(found),
    });
}

#[test]
fn a_new_cluster_can_require_a_password_from_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("password");
    std::fs::write(&file, "\u{feff}first line\r\n\r\n").unwrap();
    let flags = ["--storage", "memory", "--password-file", file.to_str().unwrap()];
    let cluster = Cluster::start_without_waiting(3, &flags);
    let error = eventually("the node listens", || {
        let mut client = client(&cluster, 1, "")?;
        ask(&mut client, "SET a 1").map_or_else(Ok::<_, redis::RedisError>, |set| {
            panic!("an unauthenticated write succeeded: {set:?}")
        })
    });
    assert!(error.contains("Authentication required"), "{error}");
    for node in 1..=3 {
        eventually("every node accepts the password", || {
            let mut client = client(&cluster, node, "default:first%20line@")?;
            cmd("SET").arg("a").arg(1).exec(&mut client)
        });
    }
    std::fs::write(&file, "\r\n").unwrap();
    let output =
        run(&["serve", "--id", "1", "--cluster", "1=127.0.0.1:1", "--password-file", file.to_str().unwrap()]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(2) && stderr.contains("has no password in its first line"),
        "{stderr}"
    );
}

#[test]
fn a_script_has_its_users_subcommand_permissions() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut admin = cluster.connect(1);
    eventually("streams are available", || ask(&mut admin, "XGROUP CREATE s g 0 MKSTREAM"));
    for (rules, may) in
        [("+@all -@write", false), ("+@all -xgroup|destroy", false), ("+@write +@scripting", true)]
    {
        ask(&mut admin, &format!("ACL SETUSER app reset on >word ~* {rules}")).unwrap();
        let mut app = client(&cluster, 1, "app:word@").unwrap();
        let reply = ask(&mut app, "EVAL return(redis.call('xgroup','destroy',KEYS[1],'g')) 1 s");
        assert_eq!(reply.ok(), may.then_some(redis::Value::Int(1)), "{rules}");
    }
}

#[test]
fn deleting_a_user_closes_its_idle_connections_on_all_nodes() {
    let cluster = Cluster::start(3, &["--storage", "memory"]);
    let mut admin = cluster.connect(1);
    let mut other = cluster.connect(2);
    eventually("users are available", || ask(&mut admin, "ACL SETUSER app on >word ~* +@all"));
    let mut app = eventually("the user is known", || client(&cluster, 2, "app:word@"));
    ask(&mut app, "MONITOR").unwrap();
    let mut is_there = || format!("{:?}", ask(&mut other, "CLIENT LIST").unwrap()).contains("user=app");
    assert!(is_there());
    ask(&mut admin, "ACL DELUSER app").unwrap();
    eventually("the connection is closed", || if is_there() { Err(()) } else { Ok(()) });
}

#[test]
#[ignore = "slow"]
fn a_node_without_a_majority_still_requires_the_password_and_suggests_a_remedy() {
    let mut cluster = Cluster::start(3, &["--storage", "wal"]);
    let mut admin = cluster.connect(1);
    eventually("users are available", || ask(&mut admin, "ACL SETUSER default >word"));
    eventually("the user is on disk", || ask(&mut admin, "KV.SNAPSHOT SAVE"));
    (2..=3).for_each(|node| cluster.kill(node));
    eventually("the error says what to do", || match ask(&mut admin, "GET a") {
        Err(error) if error.contains("restore from a backup") => Ok(()),
        other => Err(other),
    });
    cluster.kill(1);
    cluster.start_node(1);
    eventually("the node listens", || http::get(cluster.http[0], "/livez"));
    let get = |login| http_status(cluster.http[0], "/status", login);
    eventually("the node serves HTTP", || if get(Some("default:word")) == 200 { Ok(()) } else { Err(()) });
    assert_eq!([get(None), get(Some("nobody:word"))], [401, 401]);
    let endpoint = format!("redis://default:word@{HOST}:{}", cluster.resp[0]);
    eventually("status reports the cluster's health", || {
        let stdout = String::from_utf8(run(&["status", "--endpoints", &endpoint]).stdout).unwrap();
        if stdout.contains("1 of 3 voters") { Ok(()) } else { Err(stdout) }
    });
}

#[test]
fn the_cli_never_prints_a_password() {
    let mut help = kvstore_testkit::kvstore(&["status", "--help"]);
    let help = help.env("KVSTORE_ENDPOINTS", "redis://app:hunter2@127.0.0.1:1").output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    assert!(help.contains("KVSTORE_ENDPOINTS") && !help.contains("hunter2"), "{help}");
}

#[test]
fn scripts_and_transactions_need_the_permission_of_each_key() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut admin = cluster.connect(1);
    let rules = "ACL SETUSER app on >word %R~in %W~out +@all -xgroup|destroy";
    eventually("users are available", || ask(&mut admin, rules));
    let mut app = client(&cluster, 1, "app:word@").unwrap();
    for (line, is_allowed) in [
        ("COPY in out", true),
        ("SET out v IFEQ old", true),
        ("XGROUP CREATE out g 0 MKSTREAM", true),
        ("XLEN out", true),
        ("XGROUP DESTROY out g", false),
        ("XRANGE out - +", false),
        ("COPY out in", false),
        ("SORT in GET secret*", false),
        ("SET out v GET", false),
        ("SET out v EX IFEQ GET EX 10", false),
    ] {
        let script = format!("EVAL return(redis.call(unpack(ARGV))) 0 {line}");
        let direct = ask(&mut app, &script);
        ask(&mut app, "MULTI").unwrap();
        let queued = ask(&mut app, line);
        ask(&mut app, "DISCARD").unwrap();
        for result in [direct, queued] {
            assert_eq!(result.is_ok(), is_allowed, "{line}: {result:?}");
            assert!(result.err().is_none_or(|error| error.contains("permissions")), "{line}");
        }
    }
    ask(&mut app, "MULTI").unwrap();
    ask(&mut app, "DEL out").unwrap();
    ask(&mut admin, "ACL SETUSER app resetkeys %R~in").unwrap();
    assert!(ask(&mut app, "EXEC").unwrap_err().contains("changed"));
}

#[test]
fn a_blocked_client_gets_nothing_after_its_permission_is_revoked() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut admin = cluster.connect(1);
    eventually("users are available", || ask(&mut admin, "ACL SETUSER app on >word ~jobs +@all"));
    let mut app = client(&cluster, 1, "app:word@").unwrap();
    let blocked = std::thread::spawn(move || ask(&mut app, "BLPOP jobs 60"));
    eventually("the client is blocked", || {
        let info = cmd("INFO").arg("clients").query::<String>(&mut admin).unwrap();
        if info.contains("blocked_clients:1") { Ok(()) } else { Err(info) }
    });
    ask(&mut admin, "ACL SETUSER app resetkeys").unwrap();
    ask(&mut admin, "RPUSH jobs secret").unwrap();
    assert!(blocked.join().unwrap().unwrap_err().contains("No permissions to access a key"));
}

/// Runs `kvstore` with the environment of the container image and a configuration file.
fn in_image(arguments: &[&str], file: &str, variables: &[(&str, &str)]) -> String {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("file"), file).unwrap();
    let dockerfile =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/Dockerfile")).unwrap();
    let image =
        dockerfile.lines().filter_map(|line| line.strip_prefix("ENV ")).flat_map(|line| line.split(' '));
    let mut command = kvstore_testkit::kvstore(arguments);
    command.envs(image.filter_map(|pair| pair.split_once('='))).envs(variables.iter().copied());
    let output = command.current_dir(&directory).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn the_defaults_of_the_image_rank_below_the_configuration_file() {
    for (file, expected) in [
        ("", "\nresp = \"0.0.0.0:6379\" # from KVSTORE_DEFAULT_RESP"),
        ("resp = 'off'", "\nresp = \"off\" # from the file"),
        ("data-dir = '/elsewhere'", "data-dir = \"/elsewhere\" # from the file"),
        ("tls-client-auth = true", "\nresp = \"off\" # built in"),
    ] {
        let output = format!("\n{}", in_image(&["config", "show", "file"], file, &[]));
        assert!(output.contains(expected) && !output.contains("unknown variable"), "{file}: {output}");
    }
}

#[test]
fn overrides_of_the_configuration_file_are_logged_without_their_values() {
    // The node exits before it listens, because its ID is not in the cluster. `--user` precedes the
    // subcommand.
    let file = "id = 2\ncluster = '1=127.0.0.1:1'\nresp = 'off'\ncluster-id = 'a'";
    let arguments = ["--user", "app", "serve", "--config", "file", "--cluster-id", "hunter2"];
    let variables = [("KVSTORE_RESP", "127.0.0.1:1"), ("KVSTORE_PASSWORD", "hunter2")];
    let log = in_image(&arguments, file, &variables);
    for expected in [
        "KVSTORE_RESP overrides 'resp' in the configuration file",
        "--cluster-id overrides 'cluster-id' in the configuration file",
        "--id 2 is not in --cluster",
    ] {
        assert!(log.contains(expected) && !log.contains("hunter2"), "{expected}: {log}");
    }
}
