package procinfo

// Descendants returns the numbers of all processes below one, by their numbers in their innermost namespace.
func Descendants(pid int) map[int]int {
	all := map[int]int{}
	for next := Children(pid); len(next) > 0; next = append(next[1:], Children(next[0])...) {
		if inner := StatusOf(next[0]).Inner(); inner != 0 {
			all[inner] = next[0]
		}
	}
	return all
}
