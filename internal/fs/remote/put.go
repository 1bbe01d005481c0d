package remote

import (
	"context"
	"crypto/sha256"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// maxTickets bounds each of the two generations of a volume's tickets. It exceeds the blocks of a log entry.
const maxTickets = 1 << 15

// uploads remembers the tickets of recently uploaded blocks, by the checksum of their content and by their alias.
type uploads struct {
	mu          sync.Mutex
	recent, old map[[32]byte]server.Ticket
}

func (u *uploads) add(sum, alias [32]byte, t server.Ticket) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.recent == nil || len(u.recent) >= 2*maxTickets {
		u.recent, u.old = map[[32]byte]server.Ticket{}, u.recent
	}
	u.recent[sum], u.recent[alias] = t, t
}

func (u *uploads) ticket(key [32]byte) server.Ticket {
	u.mu.Lock()
	defer u.mu.Unlock()
	if t := u.recent[key]; t != nil {
		return t
	}
	return u.old[key]
}

func (u *uploads) ticketsFor(ops []meta.Op) (tickets []server.Ticket) {
	seen := map[ids.BlockName]bool{}
	for i := range ops {
		for _, e := range ops[i].Extents {
			if e.Block == nil || seen[*e.Block] {
				continue
			}
			seen[*e.Block] = true
			if t := u.ticket(*e.Block); t != nil {
				tickets = append(tickets, t)
			}
		}
	}
	return tickets
}

// Put stores a block and returns its alias. After a failure, the next call continues the upload.
func (v *volume) Put(ctx context.Context, data []byte) (_ ids.BlockName, err error) {
	q := server.PutRequest{Caller: server.Caller{Group: v.group}, Sum: sha256.Sum256(data), Size: uint32(len(data))}
	var r server.PutReply
	if q.Ticket = v.uploads.ticket(q.Sum); q.Ticket != nil {
		err = v.call(ctx, server.MethodPut, q, &r)
	}
	if q.Ticket == nil || errs.Has(err, errs.NotFound) {
		q.Ticket = nil
		r, err = v.upload(ctx, q, data)
	}
	if err == nil {
		v.uploads.add(q.Sum, r.Name, r.Ticket)
	}
	return r.Name, err
}

// PutAgain is Put, which sends no data for a block that the storage nodes still have.
func (v *volume) PutAgain(ctx context.Context, data []byte) (ids.BlockName, error) {
	return v.Put(ctx, data)
}

// maxSetbacks bounds the replies that do not advance an upload.
const maxSetbacks = 16

func (v *volume) upload(ctx context.Context, q server.PutRequest, data []byte) (r server.PutReply, err error) {
	up := &v.r.up
	leave, err := up.enter(ctx, len(data))
	if err != nil {
		return r, err
	}
	defer leave()
	for reached, setbacks := uint32(0), 0; r.Ticket == nil; reached = max(reached, q.From) {
		if r.Next <= q.From {
			if setbacks++; setbacks > maxSetbacks {
				return r, errs.E(errs.Unavailable, "put block", "", "the leader keeps losing the upload at byte %d", reached)
			}
		}
		if q.From = r.Next; q.From > q.Size {
			return r, errs.E(errs.Corrupt, "put block", "", "the leader asks for byte %d of %d", q.From, q.Size)
		}
		if up.piece() < ids.MaxBlock {
			v.r.down.yield(ctx)
		}
		q.Data, r = data[q.From:min(len(data), int(q.From)+up.piece())], server.PutReply{}
		began := time.Now()
		if err := v.call(ctx, server.MethodPut, q, &r); err != nil {
			up.failed(err)
			return r, err
		}
		up.moved(ctx, len(q.Data), time.Since(began)-r.Took)
	}
	return r, nil
}
