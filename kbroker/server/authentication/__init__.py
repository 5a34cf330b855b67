"""Authentication of clients' connections, by certificate or by SASL. PLAINTEXT listeners load none of it."""
