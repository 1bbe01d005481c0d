package relay

import (
	"strconv"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/unum-os/unum/internal/auth/principal"
)

// The control API uses the UIDs of the node that is asked. On the stream they are cluster UIDs.

// walk calls f with m and every message in it, except in maps.
func walk(m protoreflect.Message, f func(protoreflect.Message)) {
	f(m)
	m.Range(func(d protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case d.Message() == nil, d.IsMap():
		case d.IsList():
			for i := range v.List().Len() {
				walk(v.List().Get(i).Message(), f)
			}
		default:
			walk(v.Message(), f)
		}
		return true
	})
}

// uidField returns m's field "uid", or nil if it has none or it is optional and unset.
func uidField(m protoreflect.Message) protoreflect.FieldDescriptor {
	if d := m.Descriptor().Fields().ByName("uid"); d != nil && (m.Has(d) || !d.HasPresence()) {
		return d
	}
	return nil
}

// mapUIDs translates all fields named "uid" or "uids".
func mapUIDs(msg proto.Message, f func(uint32) uint32) {
	mapped := func(v protoreflect.Value) protoreflect.Value { return protoreflect.ValueOfUint32(f(uint32(v.Uint()))) }
	walk(msg.ProtoReflect(), func(m protoreflect.Message) {
		if d := uidField(m); d != nil {
			m.Set(d, mapped(m.Get(d)))
		}
		if d := m.Descriptor().Fields().ByName("uids"); d != nil && m.Has(d) {
			list := m.Mutable(d).List()
			for i := range list.Len() {
				list.Set(i, mapped(list.Get(i)))
			}
		}
	})
}

// nameUsers names the users whom the cluster has left unnamed. A subcommand would look their cluster UIDs up in
// the client's accounts, where they mean someone else.
func nameUsers(msg proto.Message, caller principal.Principal) {
	walk(msg.ProtoReflect(), func(m protoreflect.Message) {
		uid, user := uidField(m), m.Descriptor().Fields().ByName("user")
		if uid == nil || user == nil || m.Has(user) {
			return
		}
		name := caller.User
		if n := m.Get(uid).Uint(); n == 0 {
			name = "root"
		} else if n != uint64(caller.UID) {
			name = strconv.FormatUint(n, 10)
		}
		m.Set(user, protoreflect.ValueOfString(name))
	})
}

// swap returns the translation that exchanges two UIDs, and so merges no users.
func swap(a, b uint32) func(uint32) uint32 {
	return func(n uint32) uint32 {
		switch n {
		case a:
			return b
		case b:
			return a
		}
		return n
	}
}
