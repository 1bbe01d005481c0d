package backupcmd

import (
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/base/errs"
)

func TestVerificationReport(t *testing.T) {
	intact, encrypted := repo.Status{ID: "a", Manifest: &repo.Manifest{}}, repo.Status{ID: "b", Manifest: &repo.Manifest{Recipients: "x"}}
	damaged, locked := repo.Status{ID: "c", Problem: errs.Corrupt.Err()}, repo.Status{ID: "d", Problem: errs.Unauthorized.Err()}
	gone := errs.NotFound.Err()
	for name, c := range map[string]struct {
		id          string
		all         []repo.Status
		err         error
		interrupted bool
		want        string // the damage, whether it is unfinished, and whether it compared only checksums
	}{
		"intact":                 {all: []repo.Status{intact}, want: "[] false false"},
		"without the key":        {all: []repo.Status{encrypted, intact}, want: "[] false true"},
		"damaged":                {all: []repo.Status{intact, damaged}, want: "[c] false false"},
		"not mounted":            {err: gone, want: "[] true false"},
		"wrong ID":               {id: "x", err: gone},
		"wrong key":              {all: []repo.Status{intact, locked}},
		"wrong key and damage":   {all: []repo.Status{damaged, locked}, want: "[c] true false"},
		"interrupted":            {all: []repo.Status{intact}, err: errs.Interrupted.Err(), interrupted: true},
		"interrupted and damage": {all: []repo.Status{damaged}, err: errs.Interrupted.Err(), interrupted: true, want: "[c] true false"},
	} {
		got := ""
		if r := verificationReport("/b", c.id, false, c.all, c.err, c.interrupted); r != nil {
			got = fmt.Sprint(r.Damaged, r.Error != "", r.ChecksumsOnly)
		}
		if got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
