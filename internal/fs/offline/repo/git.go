package repo

import "strings"

// Worktree splits a path of a Git repository into the directory of a linked worktree, with a final slash, and the rest.
// That directory is empty for all other paths.
func Worktree(p string) (dir, rest string) {
	if parts := strings.SplitN(p, "/", 3); len(parts) == 3 && parts[0] == "worktrees" {
		return p[:len(p)-len(parts[2])], parts[2]
	}
	return "", p
}

// Checkout reports whether a path of a Git repository describes what a worktree has checked out, or an operation that is
// in progress there.
func Checkout(p string) bool {
	dir, rest := Worktree(p)
	if dir != "" {
		return gitRole(p) == State && !matches(rest, "logs/")
	}
	return matches(p, "HEAD", "index", "sharedindex.*", "MERGE_*", "BISECT_*", "CHERRY_PICK_HEAD", "REVERT_HEAD", "REBASE_HEAD", "SQUASH_MSG",
		"rebase-merge/", "rebase-apply/", "sequencer/", "refs/bisect/", "refs/rewritten/")
}

func gitRole(p string) Role {
	dir, rest := Worktree(p)
	switch {
	case matches(rest, "modules/"): // each submodule is a repository of its own
		return Other
	case strings.HasSuffix(p, ".lock"):
		return Lock
	case matches(p, "objects/"):
		return objectRole(p)
	case matches(rest, "*_EDITMSG", "ORIG_HEAD", "FETCH_HEAD", "AUTO_MERGE", "MERGE_RR", "gc.log", "gitk.cache"), p == "info", p == "info/refs":
		return Scratch
	case dir != "" || matches(p, "refs/", "logs/", "worktrees/", "packed-refs", "config", "shallow") || Checkout(p):
		return State
	}
	return Other
}

func objectRole(p string) Role {
	switch {
	case matches(p, "objects/info", "objects/info/packs", "objects/info/commit-graph*/", "objects/pack/multi-pack-index*/", "objects/pack/pack-*.bitmap"):
		return Scratch
	case matches(p, "objects", "objects/??", "objects/??/[0-9a-f]*", "objects/pack", "objects/pack/pack-*", "objects/pack/loose-*"):
		return Object
	}
	return Other
}
