package localcopy

import (
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

func (e *Editor) changeContent(op *meta.Op, n *node) (err error) {
	if op.Off == AtEnd {
		op.Off = n.Cur.Attr.Size
	}
	if err := n.checkContent(max(op.Size, op.Off+uint64(len(op.Value))), true); err != nil {
		return err
	}
	if op.Kind == meta.OpPunch {
		err = e.zero(n, op.Off, op.Off+op.Len)
	} else {
		err = e.write(n, op.Off, op.Value)
	}
	if err == nil && op.Size > n.Cur.Attr.Size {
		err = e.truncate(n, op.Size)
	}
	if err == nil {
		a := e.changeNode(n, op)
		a.Mtime = a.Ctime
	}
	return err
}

// beginEdit is called before a node's content changes.
func (e *Editor) beginEdit(n *node) {
	e.undo.changingContent(n)
	e.pending.pinBase(n)
	e.tree.unshare(n)
	n.Cur.Edit = e.tree.tick()
	e.tree.markUnsaved(n)
}

func (e *Editor) write(n *node, off uint64, data []byte) error {
	if err := e.store.checkSpace(len(data)); err != nil {
		return err
	}
	e.beginEdit(n)
	for len(data) > 0 {
		i, from := int(off/chunkSize), int(off%chunkSize)
		b, err := e.tree.buffer(n, i)
		if err != nil {
			return err
		}
		b = append(b, make([]byte, max(min(from+len(data), chunkSize)-len(b), 0))...)
		done := copy(b[from:], data)
		n.buffers[i], off, data = b, off+uint64(done), data[done:]
		n.resize(max(n.Cur.Data.Size, off))
	}
	e.tree.limitBuffers()
	return nil
}

// zero clears the bytes in [from, to).
func (e *Editor) zero(n *node, from, to uint64) error {
	e.beginEdit(n)
	c := n.Cur.Data
	for from < min(to, c.Size) {
		i := int(from / chunkSize)
		start := uint64(i) * chunkSize
		if from == start && to >= min(start+chunkSize, c.Size) {
			if delete(n.buffers, i); i < len(c.Chunks) {
				c.Chunks[i] = 0
			}
		} else {
			b, err := e.tree.buffer(n, i)
			if err != nil {
				return err
			}
			clear(b[min(from-start, uint64(len(b))):min(to-start, uint64(len(b)))])
		}
		from = start + chunkSize
	}
	return nil
}

func (e *Editor) truncate(n *node, size uint64) error {
	if size == 0 { // the old content is not needed
		e.undo.changingContent(n)
		e.pending.pinBase(n)
		e.tree.setData(n, &content{})
		n.Lost, n.gap = false, 0
	}
	if err := e.zero(n, size, MaxFile); err != nil {
		return err
	}
	c := n.Cur.Data
	c.Chunks = c.Chunks[:min(len(c.Chunks), chunksOf(size))]
	n.resize(size)
	return nil
}

// checkContent refuses a change of content that would reach size.
func (n *node) checkContent(size uint64, needsOld bool) error {
	switch {
	case !n.isFile():
		return errs.Invalid.Err()
	case size > MaxFile:
		return errs.TooLarge.Err()
	case needsOld && n.Lost:
		return n.check()
	case needsOld && !n.cached():
		return MissError{n.ID}
	}
	return nil
}
