"""Keys, values and headers in the form that people read. Pages, searches and `consume` share it. Pure."""
