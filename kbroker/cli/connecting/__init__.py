"""Decides which cluster and schema registry a command connects to, and with which TLS options and login.

- `client_settings` builds the settings from flags and a client.properties file. `indirect_options` resolves the values
  that are stored in a config provider or a JAAS file.
- `profiles` decides where profiles are stored, and which profile a command uses. `profile_text` builds a profile's
  content from flags.
- `login_scope` decides which login may be sent to which address, for brokers, schema registries and mirrors.
- `registry_option` declares `--schema-registry`, and builds a command's registry client.
"""
