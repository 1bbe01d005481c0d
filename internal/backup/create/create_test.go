package create

import (
	"errors"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/base/errs"
)

func TestBackupWithoutLostVolumeFails(t *testing.T) {
	if err := errIncomplete(&repo.Manifest{Skipped: []uint32{3}}, nil); err != nil {
		t.Errorf("a backup that skipped a mirror: %v", err)
	}
	for _, omitted := range []error{nil, repo.ErrOmitted} {
		err := errIncomplete(&repo.Manifest{Skipped: []uint32{3}, Lost: 1}, omitted)
		if !errs.Has(err, errs.Corrupt) || !strings.Contains(errs.Line(err), "without lost volumes (1)") || errors.Is(err, repo.ErrOmitted) != (omitted != nil) {
			t.Errorf("with omitted files %v: %v", omitted, err)
		}
	}
}
