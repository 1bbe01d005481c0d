package procinfo

// maxAncestors bounds the processes that Sandbox inspects.
const maxAncestors = 1024

// Sandbox returns the outermost process, among a thread and its ancestors, that is in a PID namespace below that of
// /proc. For a job that is its shim. It returns 0 if the thread is in no such namespace, or does not exist.
func Sandbox(thread int) int {
	pid, sandbox := thread, 0
	for range maxAncestors {
		s := StatusOf(pid)
		switch depth := len(s.Words("NSpid")); {
		case depth > 1:
			pid, sandbox = s.Number("PPid", 0), s.Number("Tgid", 0)
		case depth == 1 || pid == thread || pid == 0:
			return sandbox
		default: // an ancestor has just exited, and its children have a new parent
			pid, sandbox = thread, 0
		}
	}
	return 0
}

// DescendsFrom reports whether a thread belongs to a process, or to one of its descendants.
func DescendsFrom(thread, ancestor int) bool {
	for range maxAncestors {
		s := StatusOf(thread)
		if s.Number("Tgid", 0) == ancestor {
			return true
		}
		if thread = s.Number("PPid", 0); thread == 0 {
			break
		}
	}
	return false
}
