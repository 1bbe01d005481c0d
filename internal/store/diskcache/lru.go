package diskcache

import (
	"container/list"

	"github.com/unum-os/unum/internal/base/ids"
)

// entry is a block in memory or on disk.
type entry struct {
	name ids.BlockName
	size int64  // bytes that it occupies
	data []byte // nil on disk
}

// lru orders entries by their last use. The zero value is empty.
type lru struct {
	byName map[ids.BlockName]*list.Element
	order  list.List // the oldest first
	bytes  int64
}

func (l *lru) has(name ids.BlockName) bool { return l.byName[name] != nil }

// use makes an entry the newest and returns it, or nil if there is none.
func (l *lru) use(name ids.BlockName) *entry {
	el := l.byName[name]
	if el == nil {
		return nil
	}
	l.order.MoveToBack(el)
	return el.Value.(*entry)
}

func (l *lru) add(e *entry) {
	if l.byName == nil {
		l.byName = map[ids.BlockName]*list.Element{}
	}
	l.remove(e.name)
	l.byName[e.name] = l.order.PushBack(e)
	l.bytes += e.size
}

func (l *lru) remove(name ids.BlockName) {
	if el := l.byName[name]; el != nil {
		l.bytes -= l.order.Remove(el).(*entry).size
		delete(l.byName, name)
	}
}

// oldest returns nil if there is no entry.
func (l *lru) oldest() *entry {
	if el := l.order.Front(); el != nil {
		return el.Value.(*entry)
	}
	return nil
}
