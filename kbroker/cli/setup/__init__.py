"""The verbs that prepare a deployment, `kbroker certs` and `kbroker init`. They write files and need no running broker."""
