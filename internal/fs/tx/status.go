package tx

import (
	"context"
	"fmt"
	"hash/crc32"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// format returns an ID as users see it. A transaction can end without a trace in any log, so only the checksum tells its
// ID from a mistyped one. A forged ID with another owner names another transaction.
func (m *Manager) format(id meta.TxID) string {
	return fmt.Sprintf("%v-%08x", id, crc32.ChecksumIEEE([]byte(m.cfg.Cluster+id.String())))
}

func (m *Manager) parse(text string) (id meta.TxID, _ error) {
	if _, err := fmt.Sscanf(text, "%d-%d-%d-%x", &id.Node, &id.Owner, &id.Epoch, &id.Nonce); err != nil {
		return id, errs.E(errs.Invalid, "", "", "%q is not a transaction ID", text)
	}
	if m.format(id) != text {
		return id, errs.E(errs.NotFound, "", "", "the ID is mistyped, or belongs to another cluster")
	}
	return id, nil
}

// Committed returns a transaction's final outcome, and aborts it if its coordinator is gone. It fails with class Invalid
// for a malformed ID, Permission unless allowed accepts the owner, Busy while the transaction runs, and NotFound if the
// ID is wrong or the outcome may have expired.
func (m *Manager) Committed(ctx context.Context, text string, allowed func(owner uint32) bool) (bool, error) {
	id, err := m.parse(text)
	if err != nil {
		return false, err
	}
	if !allowed(id.Owner) {
		return false, errs.E(errs.Permission, "", "", "the transaction belongs to another user").WithRemedy("sudo unum tx --status %s", text)
	}
	outcome, err := m.outcome(ctx, id)
	if err == nil && outcome == meta.TxUndecided {
		if a, _ := m.ask(ctx, id); a.Running {
			return false, errs.E(errs.Busy, "", "", "the transaction is still running")
		}
		if err = m.remembers(ctx, id); err == nil {
			outcome, err = m.force(ctx, id)
		}
	}
	if err != nil || outcome == meta.TxCommitted {
		return err == nil, err
	}
	return false, m.remembers(ctx, id)
}

// remembers fails if a transaction's first outcome may have expired. A recorded abort then proves nothing: a leader that
// cleans up after a forgotten commit records one too.
func (m *Manager) remembers(ctx context.Context, id meta.TxID) error {
	c, err := m.summary(ctx, 0)
	if err == nil && c.Outcomes >= id.Epoch+meta.KeptOutcomes {
		return errs.E(errs.NotFound, "", "", "the cluster remembers only the last %d transactions", meta.KeptOutcomes)
	}
	return err
}
