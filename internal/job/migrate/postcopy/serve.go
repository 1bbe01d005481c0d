package postcopy

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"os"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

// Serve answers each number of a chunk, four bytes, with that chunk, until the new node closes.
// It reads the processes that were dumped, which stand still; here are their numbers on this
// node, by those in the job.
func (l *Layout) Serve(conn io.ReadWriter, here map[int]int) error {
	r, err := l.open(here)
	if err != nil {
		return err
	}
	defer r.Close()
	in, buf := bufio.NewReader(conn), make([]byte, chunkSize)
	for {
		var n uint32
		if err := binary.Read(in, binary.BigEndian, &n); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		if int(n) >= l.chunks() {
			return errs.E(errs.Invalid, "", "", "invalid request for chunk %d of %d", n, l.chunks())
		}
		at, size := l.chunk(int(n))
		for _, p := range l.procs {
			for _, s := range p.spans.within(at, size) {
				if err := r.Read(p.pid, s.addr, buf[s.at-at:][:s.size]); err != nil {
					return errs.Wrap(err, "read the memory of", fmt.Sprintf("process %d", p.pid))
				}
			}
		}
		if _, err := conn.Write(buf[:size]); err != nil {
			return err
		}
	}
}

// Complete adds the layout's memory to the images that lack it; see criu.Images.Complete.
func (l *Layout) Complete(ctx context.Context, im *criu.Images, here map[int]int, room int64) error {
	r, err := l.open(here)
	if err != nil {
		return err
	}
	defer r.Close()
	return im.Complete(ctx, r.Read, room)
}

// reader reads the memory of stopped processes, by their numbers in the job.
type reader map[int]*os.File

// open returns one for the processes that have memory in the layout.
func (l *Layout) open(here map[int]int) (reader, error) {
	r := reader{}
	for _, p := range l.procs {
		if p.size == 0 {
			continue
		}
		mem, err := os.Open(fmt.Sprintf("/proc/%d/mem", here[p.pid]))
		if err != nil {
			r.Close()
			return nil, err
		}
		r[p.pid] = mem
	}
	return r, nil
}

// Close closes its files.
func (r reader) Close() {
	for _, mem := range r {
		mem.Close()
	}
}

// Read is a criu.Memory. process_vm_readv would be faster, but it pins the pages. That copies each one that has not been
// written since a fork, and the copies count against the job's memory limit.
func (r reader) Read(inner int, addr uint64, b []byte) error {
	_, err := r[inner].ReadAt(b, int64(addr))
	return err
}
