package txserver

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/tx"
	"github.com/unum-os/unum/internal/fs/tx/txfs"
)

// comparison answers the steps with which a caller compares transactions.
type comparison struct {
	s       *Server
	call    call
	t       *transaction
	txn     *tx.Tx
	digests []txfs.Digest
}

func compares(step api.TransactionRequest_Step) bool {
	return step == api.TransactionRequest_DIGEST || step == api.TransactionRequest_LIST || step == api.TransactionRequest_VALIDATE
}

// answer freezes the view first, so that the commit cannot differ from the answer.
func (c *comparison) answer(step api.TransactionRequest_Step) error {
	c.s.mu.Lock()
	succeeded := c.t.succeeded
	c.s.mu.Unlock()
	if step != api.TransactionRequest_VALIDATE && !succeeded {
		return errUnsuccessful
	}
	err := c.t.view.Freeze()
	if err != nil {
		return err
	}
	resp := &api.TransactionResponse{}
	switch step {
	case api.TransactionRequest_DIGEST:
		resp.Digest, err = c.digest()
	case api.TransactionRequest_LIST:
		err = c.list()
	case api.TransactionRequest_VALIDATE:
		err = c.txn.Validate(c.call.Context(), c.t.view.ReadSet())
	}
	if err != nil {
		return err
	}
	return c.call.Send(resp)
}

func (c *comparison) digest() (sum []byte, err error) {
	if c.digests, err = c.t.view.Digests(); err != nil {
		return nil, err
	}
	h := sha256.New()
	for _, d := range c.digests {
		fmt.Fprintf(h, "%s\x00%s", d.Path, d.Sum[:])
	}
	return h.Sum(nil), nil
}

func (c *comparison) list() error {
	for page := range slices.Chunk(c.digests, changesPerMessage) {
		resp := &api.TransactionResponse{}
		for _, d := range page {
			resp.Changes = append(resp.Changes, &api.TransactionChange{Path: []byte(c.s.shown(d.Path)), Digest: d.Sum[:]})
		}
		if err := c.call.Send(resp); err != nil {
			return err
		}
	}
	return nil
}
