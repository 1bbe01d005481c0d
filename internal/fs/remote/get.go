package remote

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/store/blockrange"
)

// maxRecent is how many downloaded blocks stay in memory, because the kernel reads each in several requests.
const maxRecent = 2 * maxTransfers

// fetches holds the downloads in progress and the most recent ones. The lock of Remote.down guards it.
type fetches struct {
	active []ids.BlockName
	recent []fetched // the oldest first
}

type fetched struct {
	name ids.BlockName
	data []byte
}

// Get returns a block. ctx must say where a file has it (client.At). Class IO means that it is not there any more.
func (v *volume) Get(ctx context.Context, name ids.BlockName) (data []byte, err error) {
	f, down := &v.r.fetches, &v.r.down
	err = down.await(ctx, func() bool {
		if i := slices.IndexFunc(f.recent, func(b fetched) bool { return b.name == name }); i >= 0 {
			data = f.recent[i].data
			return true
		}
		if slices.Contains(f.active, name) {
			return false
		}
		f.active = append(f.active, name)
		return true
	})
	if data != nil || err != nil {
		return data, err
	}
	data, err = v.download(ctx, name)
	down.update(func() {
		f.active = slices.DeleteFunc(f.active, func(n ids.BlockName) bool { return n == name })
		if err == nil {
			f.recent = append(slices.Delete(f.recent, 0, max(0, len(f.recent)+1-maxRecent)), fetched{name, data})
		}
	})
	return data, err
}

// ReadRanges implements blockrange.Reader for ranges of the block at ctx's place, like Get.
func (v *volume) ReadRanges(ctx context.Context, ranges []blockrange.Range) (failed int, err error) {
	for i := range ranges {
		if err := v.downloadRange(ctx, &ranges[i]); err != nil {
			return i, err
		}
	}
	return 0, nil
}

func (v *volume) downloadRange(ctx context.Context, part *blockrange.Range) error {
	at, ok := client.PlaceOf(ctx)
	if !ok {
		return errNoPlace
	}
	leave, err := v.r.down.enter(ctx, len(part.Dst))
	if err != nil {
		return err
	}
	defer leave()
	q := server.GetRequest{Caller: server.Caller{Group: v.group}, Ino: at.Ino, Off: at.Off, Name: part.Name, From: part.From}
	for dst := part.Dst; len(dst) > 0; {
		r, err := v.getPiece(ctx, q, len(dst))
		if err != nil {
			return err
		}
		if len(r.Data) == 0 || len(r.Data) > len(dst) {
			return errs.E(errs.Corrupt, "get block", "", "received %d bytes instead of %d", len(r.Data), len(dst))
		}
		dst, q.From = dst[copy(dst, r.Data):], q.From+uint32(len(r.Data))
	}
	return nil
}

var errNoPlace = errs.E(errs.Invalid, "get block", "", "a client node can read a block only as a part of a file")

func (v *volume) download(ctx context.Context, name ids.BlockName) (data []byte, err error) {
	at, ok := client.PlaceOf(ctx)
	if !ok {
		return nil, errNoPlace
	}
	leave, err := v.r.down.enter(ctx, cmp.Or(int(at.Size), ids.MaxBlock))
	if err != nil {
		return nil, err
	}
	defer leave()
	q := server.GetRequest{Caller: server.Caller{Group: v.group}, Ino: at.Ino, Off: at.Off, Name: name}
	for {
		r, err := v.getPiece(ctx, q, ids.MaxBlock)
		if err != nil {
			return nil, err
		}
		if data == nil {
			data = r.Data
		} else {
			data = append(data, r.Data...)
		}
		if q.From = uint32(len(data)); len(r.Data) == 0 || q.From > min(r.Size, ids.MaxBlock) {
			return nil, errs.E(errs.Corrupt, "get block", "", "received %d of %d bytes", len(data), r.Size)
		} else if q.From == r.Size {
			return data, nil
		}
	}
}

// getPiece asks for at most limit bytes. It retries through a change of leader, because readers do not.
func (v *volume) getPiece(ctx context.Context, q server.GetRequest, limit int) (r server.GetReply, err error) {
	ctx, cancel := opctx.Bounded(ctx)
	defer cancel()
	for delay := backoff.New(session.RetryFirst, session.RetryMost); ; delay.Wait(ctx) {
		began := time.Now()
		q.Len = uint32(min(v.r.down.piece(), limit))
		if err = v.call(ctx, server.MethodGet, q, &r); err == nil {
			v.r.down.moved(ctx, len(r.Data), time.Since(began))
			return r, nil
		}
		if errs.Has(err, errs.NotFound) {
			return r, errs.E(errs.IO, "", "", "%v", err)
		}
		if v.r.down.failed(err); !session.Retryable(err) || ctx.Err() != nil {
			return r, err
		}
	}
}
