package s3

import (
	"context"

	"github.com/unum-os/unum/internal/base/clock"
)

// touchStep is the unit, in nanoseconds, by which the gateway moves the mtime of unchanged content. A file's time
// and its record cannot change together, so downloads and records tell such a move from a write by its size. The
// unit is prime, so that round times do not differ by a multiple.
const touchStep = 9_999_991

// onlyTouched reports whether two mtimes of a file stand for the same content.
func onlyTouched(a, b int64) bool { return (a%touchStep-b%touchStep)%touchStep == 0 }

// touched returns the first time after now that stands for the same content as mtime.
func touched(mtime, now int64) int64 { return now + touchStep - (now-mtime%touchStep)%touchStep }

// touch stores o's record, and dates the file to the present. The record applies after each step.
func (b bucket) touch(ctx context.Context, o object) (object, error) {
	o.Sealed = 0
	if err := b.view.SetXattr(ctx, o.file.ID, recordName, o.encode()); err != nil {
		return o, err
	}
	o.Mtime = touched(o.Mtime, clock.Cluster().UnixNano())
	f, err := b.view.Touch(ctx, o.file.ID, o.Mtime, o.describes)
	if err != nil {
		return o, err
	}
	o.file, err = b.seal(ctx, f, o.record)
	return o, err
}
