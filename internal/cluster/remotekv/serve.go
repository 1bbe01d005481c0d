package remotekv

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
)

// Serve answers a Reader from a snapshot until the stream or ctx ends. The caller then closes both.
func Serve(ctx context.Context, conn net.Conn, snapshot pebble.Reader) error {
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	for {
		f, err := wire.ReadFrame(conn, maxRequest)
		if errors.Is(err, io.EOF) {
			return nil
		}
		var q request
		if err == nil {
			err = wire.Unmarshal(f.Header, &q)
		}
		if err != nil {
			return err
		}
		p, err := readPage(snapshot, q)
		if err != nil {
			p = &page{Failure: kv.ReadClass(err), Why: err.Error()}
		}
		if err := send(conn, p); err != nil {
			return err
		}
	}
}

func readPage(r pebble.Reader, q request) (*page, error) {
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: q.From})
	if err != nil {
		return nil, err
	}
	defer it.Close() // it.Error reports the same error
	p := &page{From: q.From}
	if len(q.Before) > 0 && it.SeekLT(q.Before) {
		p.From = bytes.Clone(it.Key())
	} else if it.Error() == nil {
		it.First()
	}
	for size := 0; it.Valid(); it.Next() {
		if size > 0 && size >= min(q.Bytes, maxPage) {
			p.End = bytes.Clone(it.Key())
			break
		}
		value, err := it.ValueAndErr()
		if err != nil {
			return nil, err
		}
		p.Keys, p.Values = append(p.Keys, bytes.Clone(it.Key())), append(p.Values, bytes.Clone(value))
		size += pairBytes + len(it.Key()) + len(value)
	}
	return p, it.Error()
}
