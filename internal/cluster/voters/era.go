package voters

// Era returns a number that rises with each forced change of a group's voters, and seldom otherwise.
func Era(term uint64) uint64 { return term / termLeap }
