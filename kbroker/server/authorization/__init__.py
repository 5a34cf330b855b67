"""Authorization and audit of requests. Imported only where options ask for one of them; knows no handlers."""
