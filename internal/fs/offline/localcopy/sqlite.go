package localcopy

import "slices"

// queryTrace reports whether a mere query can have changed a file of an SQLite database from one version to another.
// A query creates or removes an empty log, and rewrites the log's index, which SQLite rebuilds when it opens the database.
func queryTrace(suffix string, from, to *version) bool {
	empty := func(v *version) bool { return v == nil || v.Attr.Size == 0 }
	return suffix == "-shm" || suffix == "-wal" && empty(from) && empty(to)
}

// onlyQueried lets one side's database stand if the other side has only queried it. clashes are the names that the
// volume has changed. It reports whether it has resolved them.
func (r *rebase) onlyQueried(stem Link, clashes []Link) bool {
	if db := r.pending.was(stem); db == nil || db.base().Data == nil || !r.chunks.isSQLite(db.base().Data) {
		return false
	}
	members := r.pending.members(stem)
	var usedHere, writtenThere bool
	for _, l := range members {
		var base, mine *version
		if was := r.pending.was(l); was != nil {
			base = was.base()
		}
		if n := r.tree.at(l); n != nil {
			mine, usedHere = &n.Cur, usedHere || n.opens > 0 // that program may yet write to its log
		}
		suffix := l.Name[len(stem.Name):]
		usedHere = usedHere || r.pending.rewritten(l) && !queryTrace(suffix, base, mine)
		writtenThere = writtenThere || slices.Contains(clashes, l) && !queryTrace(suffix, base, r.version(r.at(l)))
	}
	switch {
	case !usedHere:
		for _, l := range members {
			if r.pending.rewritten(l) {
				r.withdraw(l)
			}
			r.yield(l, "")
		}
	case !writtenThere: // the commit waits for the locks of queries in progress
		for _, l := range clashes {
			n := r.withdraw(l)
			if r.yield(l, ""); n != nil && n.Remote == 0 {
				r.impose(l, n)
			} else if r.tree.at(l) != nil {
				r.impose(l, nil)
			}
		}
	}
	return !usedHere || !writtenThere
}
