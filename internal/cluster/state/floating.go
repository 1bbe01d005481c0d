package state

import "strings"

// FloatingPrefix begins the keys that name the holders of floating addresses. Only the daemons of storage nodes
// write them, because a change by hand could give an address two holders.
const FloatingPrefix = "floating/"

// FloatingRules is the first rule version that has these keys.
const FloatingRules = 1

// floatingUse is the space under which they are counted. Like settingsUse, it is no uid.
const floatingUse = 2 * settingsUse

// floating reports whether key belongs to a floating address, and the command may write it.
func (t *txn) floating(key string) bool {
	return strings.HasPrefix(key, FloatingPrefix) && t.count.Rules >= FloatingRules && t.rights.who.System && t.rights.stores
}

// floats reports whether a node holds addr as a floating address.
func (t *txn) floats(addr string) bool {
	key := FloatingPrefix + addr
	return t.keyMeta(key, t.keyKey(key)).mod != 0
}

// claimed reports whether a job has claimed the address of a floating key.
func (t *txn) claimed(key string) bool {
	return t.Has(t.objectKey(AddressObject, strings.TrimPrefix(key, FloatingPrefix)))
}
