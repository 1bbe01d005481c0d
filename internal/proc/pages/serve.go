package pages

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/errs"
)

// Serve answers each number of a chunk, four bytes, with that chunk, until the new node closes.
// It reads the processes that were dumped, which stand still; here are their numbers on this
// node, by those in the job.
func (l *Layout) Serve(conn io.ReadWriter, here map[int]int) error {
	mems := make([]*os.File, len(l.procs))
	for i, p := range l.procs {
		if p.size == 0 {
			continue
		}
		mem, err := os.Open(fmt.Sprintf("/proc/%d/mem", here[p.pid]))
		if err != nil {
			return err
		}
		defer mem.Close()
		mems[i] = mem
	}
	in, buf := bufio.NewReader(conn), make([]byte, chunkSize)
	for {
		var n uint32
		if err := binary.Read(in, binary.BigEndian, &n); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		if int(n) >= l.chunks() {
			return errs.E(errs.Invalid, "", "", "chunk %d of %d is asked for", n, l.chunks())
		}
		at, size := l.chunk(int(n))
		for i, p := range l.procs {
			for _, s := range p.spans.within(at, size) {
				if err := read(here[p.pid], mems[i], buf[s.at-at:][:s.size], s.addr); err != nil {
					return errs.Wrap(err, "read the memory of", fmt.Sprintf("process %d", p.pid))
				}
			}
		}
		if _, err := conn.Write(buf[:size]); err != nil {
			return err
		}
	}
}

// read reads memory of a process. Its file is slower, but has what the process itself may not read.
func read(pid int, mem *os.File, b []byte, addr uint64) error {
	to := unix.Iovec{Base: &b[0]}
	to.SetLen(len(b))
	if n, _ := unix.ProcessVMReadv(pid, []unix.Iovec{to}, []unix.RemoteIovec{{Base: uintptr(addr), Len: len(b)}}, 0); n == len(b) {
		// The number may be another's by now; the file is the process's for good.
		_, err := mem.ReadAt(b[:1], int64(addr))
		return err
	}
	_, err := mem.ReadAt(b, int64(addr))
	return err
}
