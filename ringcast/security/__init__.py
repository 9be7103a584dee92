"""Authentication and encryption: the cluster secret, derived keys, certificates, credentials and TLS.

Every holder of the cluster's *secret* derives the same two certificate authorities from it, one for nodes and one for
clients, and issues its own certificate. A process without the secret needs a *credential*: an expiring certificate that
may limit its calls. Connections use TLS 1.3, and both ends authenticate.

Read `trust` first. It holds a process's certificate, and checks its peers.

From the secret to a certificate:

* `secret` reads the secret, and `keys` derives a key for each purpose.
* `authority` issues a `leaf` certificate. `credential` is the file format for a client or a limited node.
* `material` gets a process's keys from the secret, a credential or an external authority.

Who a peer is, and what it may do:

* `identity` reads that from its certificate, and `patterns` matches calls against it.
* `signed_id` tells from a node's id whether it has the secret.
* `audit` records admissions, refusals and the actions of operators.

Connections:

* `channels` names the protocols that share a node's port, and `contexts` builds their SSL contexts.
* `tunnel` runs TLS over a socket transport, and `streams` offers that as asyncio streams.

Handling secrets:

* `private` reads and writes owner-only files, and `secret_passing` hands a secret to a child process.
* `text_files` reads files as UTF-8, and `variables` reads the environment.
* `redaction` keeps secrets out of errors and logs.
"""
