//! Whether the server is starting, or runs already.

use crate::ffi::Ctx;

/// Whether a client is loading the module with MODULE LOAD. Ask only while the module is being loaded.
///
/// Older servers have no flag for that. But every server loads the modules of its configuration before it accepts a client.
pub(crate) fn is_over(ctx: &Ctx) -> bool {
    let clients = ctx.server_info(c"clients", &[c"connected_clients"]).pop().flatten();

    clients.is_some_and(|count| count != "0")
}
