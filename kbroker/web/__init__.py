"""The parts of a web server that the console and the schema registry share. A broker imports none of them."""
