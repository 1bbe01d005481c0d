package sitefs

import (
	"reflect"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/server"
)

// innerVolume stands for every volume that is mounted inside a remote one. No mount has this number.
const innerVolume = ids.FirstRemote

// lastInode keeps a reserved range of numbers from reaching into the next volume.
const lastInode = 1<<40 - 1<<32

// translation renumbers the messages of one volume. It finds the numbers by their types, so it cannot miss a new field.
type translation struct {
	from, to ids.Volume
	invalid  bool
}

var errInvalid = errs.E(errs.IO, "", "", "the other site has sent an invalid message")

// outgoing returns a copy of a message with the other site's numbers.
func (m *mount) outgoing(message any) any {
	copied := reflect.New(reflect.TypeOf(message))
	copied.Elem().Set(reflect.ValueOf(message))
	(&translation{from: m.number, to: m.volume}).walk(copied.Elem())
	return copied.Interface()
}

// incoming gives a decoded message this node's numbers. It clears one that names another volume, or that the file system client, which trusts
// its leader, could not survive.
func (m *mount) incoming(request, message any) error {
	t, v := translation{from: m.volume, to: m.number}, reflect.ValueOf(message).Elem()
	if t.walk(v); t.invalid || !answers(request, message) {
		v.SetZero()
		return errInvalid
	}
	return nil
}

// walk changes v, but nothing that v refers to.
func (t *translation) walk(v reflect.Value) {
	if t.invalid && t.to.Remote() {
		return
	}
	switch v.Kind() {
	case reflect.Uint32, reflect.Uint64:
		t.renumber(v.Addr().Interface())
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Field(i); f.CanSet() {
				t.walk(f)
			}
		}
		if q, ok := v.Addr().Interface().(*server.ReportRequest); ok {
			events, _ := change.Decode(q.Events) // this node has encoded them
			t.walk(reflect.ValueOf(&events).Elem())
			q.Events = change.Encode(events)
		} else if t.to.Remote() && !sanitize(v.Addr().Interface()) {
			t.invalid = true
		}
	case reflect.Pointer:
		if !v.IsNil() {
			v.Set(t.copyOf(v.Elem()).Addr())
		}
	case reflect.Slice:
		if v.Len() > 0 && v.Type().Elem().Kind() != reflect.Uint8 {
			v.Set(reflect.AppendSlice(reflect.Zero(v.Type()), v))
			for i := range v.Len() {
				t.walk(v.Index(i))
			}
		}
	case reflect.Map:
		copied := reflect.MakeMap(v.Type())
		for key, value := range v.Seq2() {
			copied.SetMapIndex(t.copyOf(key), t.copyOf(value))
		}
		v.Set(copied)
	}
}

func (t *translation) copyOf(v reflect.Value) reflect.Value {
	copied := reflect.New(v.Type()).Elem()
	copied.Set(v)
	t.walk(copied)
	return copied
}

func (t *translation) renumber(field any) {
	switch n := field.(type) {
	case *ids.Inode:
		if n.Volume() == t.from && n.Local() <= lastInode {
			*n = t.to.Inode(*n)
		} else if *n != 0 {
			t.invalid = true
		}
	case *ids.Group:
		t.invalid, *n = t.invalid || *n != t.from.Group(), t.to.Group()
	case *ids.Volume:
		if *n != 0 {
			*n = innerVolume
		}
	}
}
