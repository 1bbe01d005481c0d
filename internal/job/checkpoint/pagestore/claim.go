package pagestore

import (
	"context"
	"strconv"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// heirName is the extended attribute that says which job was to go on in the place of another.
const heirName = "trusted.checkpoint.heir"

// Claim makes heir the one that goes on in the place of a job, from whichever of its checkpoints, if over says of that job
// and of each heir before that it is. dir is root's, and has an empty file for each job that has had an heir. Of two that claim
// at once one is asked about by the other.
func Claim(ctx context.Context, tree Tree, dir ids.Inode, job, heir ids.Job, over func(ids.Job) error) error {
	for seen := map[ids.Job]bool{}; job != heir; {
		if err := over(job); err != nil {
			return err
		}
		name := strconv.FormatUint(uint64(job), 10)
		a, err := tree.Create(ctx, dir, name, 0o600, 0, 0)
		if errs.Has(err, errs.Exists) {
			a, err = tree.Lookup(ctx, dir, name)
		}
		if err == nil {
			err = tree.SetXattr(ctx, a.Ino, heirName, strconv.AppendUint(nil, uint64(heir), 10), true)
		}
		var first []byte
		if err == nil || errs.Has(err, errs.Exists) {
			first, err = tree.GetXattr(ctx, a.Ino, heirName)
		}
		if err != nil {
			return err
		}
		seen[job] = true
		n, err := strconv.ParseUint(string(first), 10, 64)
		if job = ids.Job(n); err != nil || seen[job] {
			return errs.E(errs.Corrupt, "", "", "the record of which job succeeded job %s is damaged", name)
		}
	}
	return nil
}
