"""Mutation testing: make one small change to the code at a time, and list the changes that no test notices.

1. `changes` asks git for the changed lines, and `mutations` finds the mutants in them.
2. `workspace` copies the clone. In the copy, each mutant is behind a switch in a file that all processes share, so
   brokers in child processes are mutated too, and the clone can be edited during a run.
3. `ranking` guesses from names, words and history which tests cover a mutant, because the whole suite takes too long.
4. `search` runs these tests without a mutant to see which mutants would affect them, and then with each such mutant.
   `trials` gives each of these runs its own process.
5. `report` lists the survivors, and the lines that could not be tested.
"""
