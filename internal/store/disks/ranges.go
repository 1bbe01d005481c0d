package disks

import (
	"errors"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/blockrange"
	"github.com/unum-os/unum/internal/store/segment"
)

// ReadRange fills dst with a part of a block, and returns the block's size.
func (s *Set) ReadRange(name segment.Name, from int, dst []byte) (size int, err error) {
	var refused error // not the disk's fault
	_, err = s.read(name, func(m *member) (_ []byte, err error) {
		size, err = s.readRange(m, name, from, dst)
		if errors.Is(err, segment.ErrPacked) || errors.Is(err, segment.ErrNoTable) || errs.Has(err, errs.Invalid) {
			refused, err = err, nil
		}
		return nil, err
	})
	if refused != nil {
		return 0, refused
	}
	return size, err
}

func (s *Set) readRange(m *member, name segment.Name, from int, dst []byte) (size int, err error) {
	m.uses.Add(1)
	if m.primary {
		return m.store.ReadRange(name, from, dst)
	}
	own := blockrange.NewBuffer(len(dst))
	size, err = call(m, s.cfg.hangAfter, func() (int, error) { return m.store.ReadRange(name, from, own.Bytes) })
	if err == nil { // otherwise the call may still be running
		copy(dst, own.Bytes)
		own.Release()
	}
	return size, err
}

// RestoreTable makes a verified block readable by range, on each disk that has it.
func (s *Set) RestoreTable(name segment.Name, data []byte) (damaged bool, err error) {
	for _, m := range s.members {
		if !m.has(name) {
			continue
		}
		own := data
		if !m.primary { // the call may be abandoned
			own = slices.Clone(data)
		}
		found, failed := call(m, s.cfg.hangAfter, func() (bool, error) { return m.store.RestoreTable(name, own) })
		damaged, err = damaged || found, errors.Join(err, failed)
	}
	return damaged, err
}
