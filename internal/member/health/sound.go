package health

// Sound reports whether a group gives rise to no condition. It reads only the members and the wanted voters of in.
func Sound(in *Input, g Group) bool {
	d := newDecision(*in)
	d.quorum(g)
	d.voters(g)
	d.log(g)
	return len(d.cs) == 0
}
