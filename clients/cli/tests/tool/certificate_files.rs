//! Certificates and keys as people make, paste and save them. No message may show a part of a key.

use std::process::Command;

use redislock_testkit::{Port, Proxy, Server};
use tempfile::TempDir;

use crate::support::steps::*;
use crate::support::*;

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Makes the certificates of all tests. `plain-server` and `plain-client` are made as in most tutorials.
const MAKE_CERTIFICATES: &str = r#"
    new="-nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1"
    name=subjectAltName=IP:127.0.0.1

    openssl req -x509 $new -subj /CN=authority -keyout ca.key -out ca.crt
    openssl req -x509 $new -subj /CN=server -keyout plain-server.key -out plain-server.crt -addext $name
    openssl req -x509 $new -subj /CN=server -keyout server.key -out server.crt -addext $name \
        -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE

    openssl req $new -subj /CN=client -keyout client.key -out client.csr
    echo basicConstraints=CA:FALSE >extension
    openssl x509 -req -in client.csr -CA ca.crt -CAkey ca.key -out client.crt -extfile extension
    openssl x509 -req -in client.csr -CA ca.crt -CAkey ca.key -out plain-client.crt

    openssl pkey -in client.key -aes128 -passout pass:phrase -out encrypted.key
    openssl pkey -in client.key -outform DER -out binary.key
"#;

/// A server that asks its clients for a certificate, and the folder with all files.
struct Setup {
    server: Server,
    port: Port,
    folder: TempDir,
}

/// The names of the files that a call gives to the three options.
#[derive(Clone, Copy, Debug)]
struct Files {
    authority: &'static str,
    certificate: &'static str,
    key: &'static str,
}

const GOOD: Files = Files { authority: "ca.crt", certificate: "client.crt", key: "client.key" };

impl Setup {
    /// `identity` names the server's certificate and key.
    fn new(identity: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let made = Command::new("sh").args(["-ec", MAKE_CERTIFICATES]).current_dir(&folder).output().unwrap();
        assert!(made.status.success(), "{made:?}");

        let port = Port::take();
        let server = settings()
            .config("tls-port", port.number)
            .config("tls-cert-file", folder.path().join(format!("{identity}.crt")).display())
            .config("tls-key-file", folder.path().join(format!("{identity}.key")).display())
            .config("tls-ca-cert-file", folder.path().join("ca.crt").display())
            .start();

        Self { server, port, folder }
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder.path().join(name)).unwrap()
    }

    fn save(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.folder.path().join(name), content).unwrap();
    }

    /// Runs the program in the folder, and returns its status and its messages. These must not show the client's key.
    #[track_caller]
    fn run(&self, arguments: &str) -> (i32, String) {
        let folder = self.folder.path().display();
        let call = format!("cd {folder}; redislock -u rediss://127.0.0.1:{} {arguments}", self.port.number);
        let (status, output, told) = shell(&call, &self.server);

        let messages = output + &told;
        assert_shows_no_part_of(&self.read("client.key"), &messages);

        (status, messages)
    }

    #[track_caller]
    fn run_with(&self, files: Files, subcommand: &str) -> (i32, String) {
        let Files { authority, certificate, key } = files;

        self.run(&format!("--cacert {authority} --cert {certificate} --key-file {key} {subcommand}"))
    }

    #[track_caller]
    fn locks_with(&self, files: Files) {
        assert_eq!(self.run_with(files, "exec -n -k k echo ran"), (0, "ran\n".to_owned()), "{files:?}");
    }

    #[track_caller]
    fn refuses(&self, files: Files, cause: &str) {
        let (status, messages) = self.run_with(files, "exec -n -k k echo ran");

        assert!(status == 64 && messages.contains(cause), "{files:?}: {status} {messages}");
    }

    /// Both kinds of connection must give the advice: those of the locker, and the doctor's own.
    #[track_caller]
    fn advises_the_extension(&self, files: Files) {
        for (subcommand, expected) in [("exec -n -k k echo ran", 64), ("doctor", 69)] {
            let (status, messages) = self.run_with(files, subcommand);

            assert!(
                status == expected && messages.contains("basicConstraints=CA:FALSE"),
                "{status} {messages}"
            );
        }
    }
}

/// Looks for eight adjacent characters of the key: as text, and as decimal or hexadecimal bytes.
#[track_caller]
fn assert_shows_no_part_of(key: &str, messages: &str) {
    for line in key.lines().filter(|line| !line.starts_with("-----")) {
        for part in line.as_bytes().windows(8) {
            let decimal = part.iter().map(u8::to_string).collect::<Vec<_>>().join(", ");
            let hexadecimal = part.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();

            for spelling in [text(part), decimal, hexadecimal] {
                assert!(!messages.contains(&spelling), "the key is shown: {messages}");
            }
        }
    }
}

fn in_one_line(file: &str) -> String {
    file.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_key_without_line_breaks_is_refused_and_not_shown() {
    let setup = Setup::new("server");
    let key = setup.read("client.key");
    setup.locks_with(GOOD);

    for damaged in [in_one_line(&key), key.replace('\n', ""), key.replace('\n', "\\n")] {
        setup.save("damaged", damaged);

        setup.refuses(Files { key: "damaged", ..GOOD }, "lost its line breaks");
    }
}

#[test]
fn a_combined_file_works_and_is_not_shown_if_its_key_is_damaged() {
    let setup = Setup::new("server");
    let certificates = setup.read("client.crt") + &setup.read("ca.crt");
    let key = setup.read("client.key");

    setup.save("combined", format!("{certificates}{key}"));
    setup.locks_with(Files { authority: "combined", certificate: "combined", key: "combined" });

    setup.save("combined", format!("{certificates}{}", in_one_line(&key)));
    setup.refuses(Files { authority: "combined", ..GOOD }, "lost its line breaks");
    setup.refuses(Files { certificate: "combined", ..GOOD }, "lost its line breaks");
    setup.refuses(Files { key: "combined", ..GOOD }, "lost its line breaks");
}

#[test]
fn damage_behind_the_key_does_not_matter() {
    let setup = Setup::new("server");
    setup.save("longer", setup.read("client.key") + &in_one_line(&setup.read("ca.crt")));

    setup.locks_with(Files { key: "longer", ..GOOD });
}

#[test]
fn a_key_at_the_wrong_option_is_refused_and_not_shown() {
    let setup = Setup::new("server");
    setup.save("one-line.key", in_one_line(&setup.read("client.key")));
    setup.locks_with(GOOD);

    for key in ["client.key", "one-line.key"] {
        setup.refuses(Files { authority: key, ..GOOD }, "swapped");
        setup.refuses(Files { certificate: key, ..GOOD }, "swapped");
    }
    setup.refuses(Files { key: "client.crt", ..GOOD }, "swapped");

    let (status, messages) = setup.run_with(GOOD, "--password-file client.key list");
    assert!(status == 64 && messages.contains("one line"), "{status} {messages}");
}

#[test]
fn a_key_in_place_of_its_file_name_is_refused_and_not_shown() {
    let setup = Setup::new("server");

    for option in [r#"--key-file "$(cat client.key)""#, r#"--key-file="$(cat client.key)""#] {
        let (status, messages) = setup.run(&format!("--cert client.crt {option} list"));

        assert!(status == 64 && messages.contains("the name of a file"), "{status} {messages}");
    }

    // The command of `exec` may get any argument.
    let outcome = setup.run_with(GOOD, r#"exec -k k -- true "$(cat client.key)""#);
    assert_eq!(outcome, (0, String::new()));
}

#[test]
fn a_key_in_another_form_is_refused_with_the_cause() {
    let setup = Setup::new("server");
    let key = setup.read("client.key");

    setup.save("cut.key", &key[..key.len() / 2]);
    setup.save("empty.key", "\n");
    setup.locks_with(GOOD);

    for (key, cause) in [
        ("cut.key", "incomplete"),
        ("empty.key", "empty"),
        ("encrypted.key", "encrypted"),
        ("binary.key", "DER"),
    ] {
        setup.refuses(Files { key, ..GOOD }, cause);
    }
}

#[test]
fn files_with_a_byte_order_mark_and_windows_line_endings_work() {
    let setup = Setup::new("server");
    let as_on_windows = |name| format!("{BYTE_ORDER_MARK}{}", setup.read(name).replace('\n', "\r\n"));

    for name in ["ca.crt", "client.crt", "client.key"] {
        setup.save(&format!("marked-{name}"), as_on_windows(name));
    }
    setup.save("bundle", as_on_windows("plain-server.crt") + &as_on_windows("ca.crt"));

    setup.locks_with(Files { authority: "marked-ca.crt", ..GOOD });
    setup.locks_with(Files { certificate: "marked-client.crt", ..GOOD });
    setup.locks_with(Files { key: "marked-client.key", ..GOOD });
    setup.locks_with(Files { authority: "bundle", ..GOOD });
}

#[test]
fn files_in_utf_16_work() {
    let setup = Setup::new("server");
    let in_utf_16 = |name| -> Vec<u8> {
        format!("{BYTE_ORDER_MARK}{}", setup.read(name)).encode_utf16().flat_map(u16::to_le_bytes).collect()
    };

    setup.save("wide.key", in_utf_16("client.key"));
    setup.save("wide.crt", in_utf_16("client.crt"));
    setup.save("bundle", [in_utf_16("plain-server.crt"), in_utf_16("ca.crt")].concat());

    setup.locks_with(Files { authority: "bundle", certificate: "wide.crt", key: "wide.key" });
}

#[test]
fn a_key_of_another_certificate_and_a_reversed_chain_are_refused() {
    let setup = Setup::new("server");
    setup.save("chain", setup.read("client.crt") + &setup.read("ca.crt"));
    setup.save("reversed", setup.read("ca.crt") + &setup.read("client.crt"));

    setup.refuses(Files { key: "server.key", ..GOOD }, "does not belong");
    setup.refuses(Files { certificate: "reversed", ..GOOD }, "must come first");
    setup.locks_with(Files { certificate: "chain", ..GOOD });
}

#[test]
fn a_client_certificate_that_the_server_refuses_ends_the_wait() {
    let setup = Setup::new("server");

    for options in ["", "--cert plain-server.crt --key-file plain-server.key"] {
        let (status, messages) = setup.run(&format!("--cacert ca.crt {options} exec -w 20s -k k true"));

        assert!(
            status == 64 && messages.contains("a certificate is missing or refused"),
            "{status} {messages}"
        );
    }
}

#[test]
fn an_indented_file_is_refused_with_the_cause() {
    let setup = Setup::new("server");

    // A selection that starts at the BEGIN marker has no indentation in its first line.
    for first_indentation in ["    ", ""] {
        for name in ["ca.crt", "client.crt", "client.key"] {
            let indented = format!("{first_indentation}{}", setup.read(name).replace('\n', "\n    "));
            setup.save(&format!("indented-{name}"), indented);
        }

        setup.refuses(Files { authority: "indented-ca.crt", ..GOOD }, "indented");
        setup.refuses(Files { certificate: "indented-client.crt", ..GOOD }, "indented");
        setup.refuses(Files { key: "indented-client.key", ..GOOD }, "indented");
    }

    // `openssl x509 -text` and `openssl pkcs12` write indented remarks around a certificate.
    setup.save("remarks", format!("Bag Attributes\n    localKeyID: 01\n{}", setup.read("ca.crt")));
    setup.locks_with(Files { authority: "remarks", ..GOOD });
}

#[test]
fn a_server_certificate_that_is_an_authority_gets_advice() {
    let setup = Setup::new("plain-server");

    setup.advises_the_extension(Files { authority: "plain-server.crt", ..GOOD });
}

#[test]
fn a_client_certificate_without_extensions_gets_advice() {
    let setup = Setup::new("server");
    let plain = Files { certificate: "plain-client.crt", ..GOOD };
    let description = Command::new("openssl")
        .args(["x509", "-noout", "-text", "-in", plain.certificate])
        .current_dir(&setup.folder)
        .output()
        .unwrap();

    // From OpenSSL 3.2 on, every certificate has extensions.
    if text(&description.stdout).contains("Version: 1") {
        setup.advises_the_extension(plain);
    } else {
        setup.locks_with(plain);
    }

    // This one was made as the advice says.
    setup.locks_with(GOOD);
}

#[test]
fn a_certificate_from_an_unknown_authority_gets_no_advice_on_extensions() {
    let setup = Setup::new("server");

    let (status, messages) = setup.run_with(Files { authority: "plain-server.crt", ..GOOD }, "list");

    assert!(status == 64 && messages.contains("UnknownIssuer"), "{status} {messages}");
    assert!(!messages.contains("basicConstraints"), "{messages}");
}

#[test]
fn a_waiter_outlasts_a_wrong_certificate_after_a_good_connection() {
    let [setup, stranger] = ["server", "server"].map(Setup::new);
    let tls_address = |setup: &Setup| ([127, 0, 0, 1], setup.port.number).into();
    let link = Proxy::new(tls_address(&setup));
    hold(&setup.server, "first");

    let call = "--cacert ca.crt --cert client.crt --key-file client.key exec -k k --wait 1m true";
    let mut command = step(&format!("rediss://{}", link.addr()), call);
    let waiter = command.current_dir(&setup.folder).spawn().unwrap();
    wait_until("the request is queued", || setup.server.info("lock_waiters") == "1");

    // The stranger's certificate is from another authority.
    link.retarget(tls_address(&stranger));
    link.cut();

    // At first it only reconnects to its mailbox. When that has expired, it must send its request again.
    wait_until("the request has left the queue", || setup.server.info("lock_waiters") == "0");

    let refusals = || stranger.server.log().matches("Error accepting a client connection").count();
    let earlier_refusals = refusals();
    wait_until("it has tried again", || refusals() >= earlier_refusals + 3 || is_over(waiter.id()));

    link.retarget(tls_address(&setup));
    setup.server.connect().run("LOCK.RELEASE k first").int();

    expect_end(waiter, 0);
}
