"""Groups of the classic protocol: a leader among the members assigns, and each generation is one record."""
