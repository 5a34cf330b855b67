"""`kbroker certs` and `kbroker init`, which prepare a deployment. They only write files and need no running broker.

- `certs` has the subcommands for certificates. `store` is the directory of a certificate authority, and `inspection`
  describes certificates for `certs show`.
- `init` is the command of that name, and `layout` generates the text of its broker and client configuration files.
- `user_files` has the client files of `kbroker user create --client-files`.
- `files` reads and writes key and configuration files.
"""
