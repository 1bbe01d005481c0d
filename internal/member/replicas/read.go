package replicas

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// failoverLimit is the least time for which Read looks for another holder. It outlasts an election and a restart.
const failoverLimit = 30 * time.Second

// Read is View for long work. After an error of class Unavailable it calls f again with a new view, for the cluster's
// patience or until ctx ends. So f must be repeatable, and must not return that class for other reasons.
func (rs *Set) Read(ctx context.Context, v ids.Volume, f func(meta.View) error) error {
	err := rs.View(v, f)
	for failed := clock.Awake(); errs.Has(err, errs.Unavailable); err = rs.View(v, f) {
		if clock.Awake().Sub(failed) >= max(failoverLimit, rs.cfg.Catalog.Patience()) || !clock.Sleep(ctx, leaderRetry) {
			break
		}
	}
	return err
}
