package kv

import "sync/atomic"

// keysRead counts for the whole process, because a Store is a value that its users create anywhere.
var keysRead atomic.Uint64

// KeysRead returns how many keys all Stores have looked up or stepped to.
func KeysRead() uint64 { return keysRead.Load() }

// countingCursor adds its steps to keysRead when it is closed.
type countingCursor struct {
	Cursor
	steps uint64
}

func (c *countingCursor) First() bool            { c.steps++; return c.Cursor.First() }
func (c *countingCursor) Next() bool             { c.steps++; return c.Cursor.Next() }
func (c *countingCursor) SeekGE(key []byte) bool { c.steps++; return c.Cursor.SeekGE(key) }
func (c *countingCursor) SeekLT(key []byte) bool { c.steps++; return c.Cursor.SeekLT(key) }

func (c *countingCursor) Close() error {
	keysRead.Add(c.steps)
	return c.Cursor.Close()
}
