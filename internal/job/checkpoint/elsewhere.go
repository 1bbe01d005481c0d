package checkpoint

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
)

// A checkpoint that only its own node can restore is useless when that is lost, so its user must learn of it before.

// methodFits asks whether a node could restore a checkpoint: fitsRequest -> the reason why not, or "".
const methodFits = "job.checkpoint.fits"

// elsewhereLimit bounds the search for such a node. The first question makes a node hash the job's libraries.
const elsewhereLimit = 10 * time.Second

type fitsRequest struct {
	Dir       ids.Inode `cbor:"1,keyasint"`
	Automatic bool      `cbor:"2,keyasint,omitempty"` // without a user's request
}

func (m *Service) handleFits(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var r fitsRequest
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	} else if m.cfg.Store == nil {
		return errs.Line(ErrNoStore), nil, nil
	}
	c, err := m.cfg.Store.Open(ctx, r.Dir)
	if err != nil || c.Description == nil {
		return "", nil, err
	}
	if err := m.cfg.Migrate.Fits(ctx, &c.Was, false); errs.Has(err, errs.Timeout) || ctx.Err() != nil {
		return nil, nil, cmp.Or(err, ctx.Err())
	} else if err != nil {
		return strings.ToValidUTF8(errs.Line(err), "?"), nil, nil
	}
	if warnings, safe := c.Risks().At(m.device()); r.Automatic && !safe {
		return "only unum restore would resume it, because " + strings.Join(warnings, "; "), nil, nil
	}
	return "", nil, nil
}

// stranded returns why no other live node could restore a checkpoint. It returns "" if one could or there is none.
// The answer is not known if a node that might have has not replied.
func (m *Service) stranded(ctx context.Context, req fitsRequest) (first string, known bool) {
	if known = true; m.cfg.Stores == nil {
		return "", true
	}
	ctx, cancel := context.WithTimeout(ctx, elsewhereLimit)
	defer cancel()
	for _, n := range m.cfg.Stores() {
		if n == m.cfg.Self {
			continue
		}
		var why string
		if _, err := m.cfg.RPC.Call(ctx, n, methodFits, req, nil, &why); err != nil {
			known = false
		} else if why == "" {
			return "", true
		} else {
			first = cmp.Or(first, fmt.Sprintf("node %v: %s", n, why))
		}
	}
	return printable.String(first[:min(len(first), proto.MaxReason)]), known
}

// noteStranded records whether a job would resume from its automatic checkpoint on another node.
func (m *Service) noteStranded(j Job, dir ids.Inode) {
	why, known := m.stranded(context.Background(), fitsRequest{Dir: dir, Automatic: true})
	if !known {
		return
	}
	var news bool
	j.Update(func(r *jobstate.Job) { news, r.Local.Stranded = r.Local.Stranded == "" && why != "", why })
	if news {
		m.cfg.Log.Warn("no other node could resume a job from its checkpoint", "job", j.Launch().Job, "reason", why)
	}
}
