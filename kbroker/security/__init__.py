"""TLS contexts, certificates, SASL mechanisms, ACLs and the audit log. Knows no connections and no handlers."""
