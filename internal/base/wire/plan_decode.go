package wire

import (
	"reflect"
	"unsafe"
)

// maxPlainArray is the longest array that is allocated before its elements have been checked.
const maxPlainArray = 1 << 14

// unmarshalPlain decodes what Marshal produces for a plain struct into a zero value. For anything else, such as
// unknown keys or malformed input, it leaves v unchanged and returns false, so that the library decides.
func unmarshalPlain(b []byte, v any) bool {
	rv := reflect.ValueOf(v)
	if rv.Kind() != reflect.Pointer || rv.Elem().Kind() != reflect.Struct {
		return false
	}
	p := planFor(rv.Type().Elem())
	if p == nil || !rv.Elem().IsZero() {
		return false
	}
	if d := (decoder{b: b}); d.value(p, rv.UnsafePointer()) && d.left() == 0 {
		return true
	}
	rv.Elem().SetZero()
	return false
}

type decoder struct {
	b  []byte
	at int
}

func (d *decoder) left() uint64 { return uint64(len(d.b) - d.at) }

// take consumes n bytes, which the caller has checked are left.
func (d *decoder) take(n uint64) []byte {
	d.at += int(n)
	return d.b[d.at-int(n) : d.at]
}

// accept consumes the next byte if it is item.
func (d *decoder) accept(item byte) bool {
	if d.left() == 0 || d.b[d.at] != item {
		return false
	}
	d.at++
	return true
}

// head consumes the head of an item if it has the major type, and returns its argument.
func (d *decoder) head(major byte) (n uint64, ok bool) {
	if d.left() == 0 {
		return 0, false
	}
	info := d.b[d.at] ^ major
	if info < 24 {
		d.at++
		return uint64(info), true
	}
	if info > 27 || d.left() <= 1<<(info-24) {
		return 0, false
	}
	d.at++
	for _, c := range d.take(1 << (info - 24)) {
		n = n<<8 | uint64(c)
	}
	return n, true
}

// content consumes a byte or text string.
func (d *decoder) content(major byte) ([]byte, bool) {
	n, ok := d.head(major)
	if !ok || n > d.left() {
		return nil, false
	}
	return d.take(n), true
}

// value decodes one item into the zero value at v.
func (d *decoder) value(p *plan, v unsafe.Pointer) bool {
	switch p.kind {
	case planUint:
		n, ok := d.head(majorUint)
		p.store(v, n)
		return ok && n>>(8*p.size) == 0
	case planInt:
		n, ok := d.head(majorUint)
		if ok {
			p.store(v, n)
		} else {
			n, ok = d.head(majorNegative)
			p.store(v, ^n)
		}
		return ok && n>>(8*p.size-1) == 0
	case planBool:
		*(*bool)(v) = d.accept(itemTrue)
		return *(*bool)(v) || d.accept(itemFalse)
	case planString:
		b, ok := d.content(majorText)
		*(*string)(v) = string(b)
		return ok
	case planBytes:
		if d.accept(null) {
			return true
		}
		b, ok := d.content(majorBytes)
		own := make([]byte, len(b))
		copy(own, b)
		*(*[]byte)(v) = own
		return ok
	case planByteArray:
		b, ok := d.content(majorBytes)
		copy(unsafe.Slice((*byte)(v), p.size), b)
		return ok && len(b) == int(p.size)
	case planSlice:
		return d.accept(null) || d.slice(p, v)
	case planPointer:
		if d.accept(null) {
			return true
		}
		to := reflect.New(p.elem.typ).UnsafePointer()
		*(*unsafe.Pointer)(v) = to
		return d.value(p.elem, to)
	}
	return d.fields(p.fields, v)
}

func (d *decoder) slice(p *plan, v unsafe.Pointer) bool {
	n, ok := d.head(majorArray)
	if !ok || n > min(d.left(), maxPlainArray) {
		return false
	}
	data := reflect.MakeSlice(p.typ, int(n), int(n)).UnsafePointer()
	*(*sliceHeader)(v) = sliceHeader{data, int(n), int(n)}
	for i := range uintptr(n) {
		if !d.value(p.elem, unsafe.Add(data, i*p.elem.size)) {
			return false
		}
	}
	return true
}

// fields decodes a struct. Its keys must ascend, which also rules out duplicates.
func (d *decoder) fields(fs []field, v unsafe.Pointer) bool {
	n, ok := d.head(majorMap)
	for i := 0; ok && n > 0; i, n = i+1, n-1 {
		key, isKey := d.head(majorUint)
		for i < len(fs) && fs[i].key != key {
			i++
		}
		ok = isKey && i < len(fs) && d.value(&fs[i].plan, unsafe.Add(v, fs[i].offset))
	}
	return ok
}

// store sets the integer at v to the low bits of n.
func (p *plan) store(v unsafe.Pointer, n uint64) {
	switch p.size {
	case 8:
		*(*uint64)(v) = n
	case 4:
		*(*uint32)(v) = uint32(n)
	case 2:
		*(*uint16)(v) = uint16(n)
	default:
		*(*uint8)(v) = uint8(n)
	}
}
