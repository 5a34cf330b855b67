"""The pages: one function for each address, which asks `kbroker.client` and renders a template."""
