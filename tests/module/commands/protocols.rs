//! The exact bytes of the replies, in RESP2 and RESP3.

use redislock_testkit::{Client, Server, on_every_server};

/// Each protocol version, and its encoding of Null.
const PROTOCOLS: [(u8, &str); 2] = [(2, "$-1\r\n"), (3, "_\r\n")];

/// Deletes all keys, and returns a connection that uses this protocol version.
fn flush_and_connect(server: &Server, protocol: u8) -> Client {
    let mut client = server.connect();
    client.hello(protocol);
    client.run("FLUSHALL").assert_ok();

    client
}

/// Runs a command, and returns its reply without decoding it.
fn run_raw(client: &mut Client, command: &str) -> String {
    let words: Vec<_> = command.split(' ').collect();

    String::from_utf8(client.raw(&words)).unwrap()
}

/// A client may fail to parse the Null of the other protocol version.
#[test]
fn null_is_encoded_in_the_protocol_of_the_connection() {
    on_every_server(|version| {
        let server = Server::start(version);

        for (protocol, null) in PROTOCOLS {
            let mut client = flush_and_connect(&server, protocol);
            assert!(client.run("LOCK.ACQUIRE k A 50000").int() > 0);

            for command in [
                "LOCK.ACQUIRE k B 1000",
                "LOCK.ACQUIRE k B 1000 WAIT 1",
                "LOCK.REENTER k B 1000",
                "LOCK.REENTER k B 1000 WAIT 1",
                "LOCK.RENEW k B 1000",
                "LOCK.RELEASE k B",
                "LOCK.FENCE k B 1",
                "LOCK.DOWNGRADE k B",
                "LOCK.INFO free",
                "LOCK.MACQUIRE 2 free k B 1000",
                "LOCK.MACQUIRE 2 free k B 1000 WAIT 1",
            ] {
                assert_eq!(run_raw(&mut client, command), null, "{command} in RESP{protocol}");
            }

            client.run("MULTI").assert_ok();
            assert_eq!(run_raw(&mut client, "LOCK.RENEW k B 1000"), "+QUEUED\r\n");
            assert_eq!(run_raw(&mut client, "EXEC"), format!("*1\r\n{null}"));
        }
    });
}

#[test]
fn integers_arrays_maps_and_errors_have_their_resp_types() {
    on_every_server(|version| {
        let server = Server::start(version);

        for (protocol, null) in PROTOCOLS {
            let mut client = flush_and_connect(&server, protocol);
            let token = client.run("LOCK.ACQUIRE k A 50000").int();

            for (command, expected) in [
                ("LOCK.RENEW k A 50000", format!(":{token}\r\n")),
                ("LOCK.REENTER k A 9", format!("*2\r\n:2\r\n:{token}\r\n")),
                ("LOCK.RELEASE k A", ":1\r\n".to_owned()),
                ("LOCK.MRENEW 2 k free A 50000", format!("*2\r\n:{token}\r\n{null}")),
                ("LOCK.MRELEASE 2 free k A", format!("*2\r\n{null}:0\r\n")),
                ("LOCK.WAITERS k", "*0\r\n".to_owned()),
            ] {
                assert_eq!(run_raw(&mut client, command), expected, "{command} in RESP{protocol}");
            }

            // On Redis 6.2, a module can't reply with a map.
            let map_header = |pairs: usize| match protocol == 3 && !version.is_redis_6() {
                true => format!("%{pairs}\r\n"),
                false => format!("*{}\r\n", pairs * 2),
            };
            let expected_start = [
                map_header(4).as_str(),
                "$4\r\nmode\r\n$6\r\nshared\r\n",
                "$5\r\nlimit\r\n:2\r\n",
                "$7\r\nwaiters\r\n:0\r\n",
                "$7\r\nholders\r\n*1\r\n",
                map_header(7).as_str(),
            ]
            .concat();

            assert!(client.run("LOCK.ACQUIRE k A 50000 SHARED LIMIT 2").int() > token);
            let info = run_raw(&mut client, "LOCK.INFO k");
            assert!(info.starts_with(&expected_start), "{info:?} for {expected_start:?}");

            let error = run_raw(&mut client, "LOCK.ACQUIRE k A 50000");
            assert!(error.starts_with("-HELD ") && error.ends_with("\r\n"), "{error:?}");
        }
    });
}
