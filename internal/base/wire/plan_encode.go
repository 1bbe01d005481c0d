package wire

import (
	"bytes"
	"math/bits"
	"reflect"
	"sync"
	"unsafe"
)

var scratch = sync.Pool{New: func() any { return new([]byte) }}

// sliceHeader is the layout of every slice.
type sliceHeader struct {
	data     unsafe.Pointer
	len, cap int
}

// marshalPlain returns the library's encoding of v, or nil if v is not plain.
func marshalPlain(v any) []byte {
	rv := reflect.Indirect(reflect.ValueOf(v))
	if rv.Kind() != reflect.Struct {
		return nil
	}
	p := planFor(rv.Type())
	if p == nil {
		return nil
	}
	if !rv.CanAddr() {
		addressable := reflect.New(p.typ).Elem()
		addressable.Set(rv)
		rv = addressable
	}
	at := unsafe.Pointer(rv.UnsafeAddr())
	for i := range p.others {
		if *(*unsafe.Pointer)(unsafe.Add(at, p.others[i].offset)) != nil { // a slice also begins with its pointer
			return nil
		}
	}
	buf := scratch.Get().(*[]byte)
	defer scratch.Put(buf)
	*buf = p.encode((*buf)[:0], at)
	return bytes.Clone(*buf)
}

// encode appends the value at v.
func (p *plan) encode(b []byte, v unsafe.Pointer) []byte {
	switch p.kind {
	case planUint:
		return appendHead(b, majorUint, p.load(v))
	case planInt:
		shift := 64 - 8*p.size
		n := int64(p.load(v)) << shift >> shift
		if n < 0 {
			return appendHead(b, majorNegative, uint64(^n))
		}
		return appendHead(b, majorUint, uint64(n))
	case planBool:
		if *(*bool)(v) {
			return append(b, itemTrue)
		}
		return append(b, itemFalse)
	case planString:
		s := *(*string)(v)
		return append(appendHead(b, majorText, uint64(len(s))), s...)
	case planBytes:
		return AppendBytes(b, *(*[]byte)(v))
	case planByteArray:
		return AppendBytes(b, unsafe.Slice((*byte)(v), p.size))
	case planSlice:
		s := *(*sliceHeader)(v)
		if s.data == nil {
			return append(b, null)
		}
		b = appendHead(b, majorArray, uint64(s.len))
		for i := range uintptr(s.len) {
			b = p.elem.encode(b, unsafe.Add(s.data, i*p.elem.size))
		}
		return b
	case planPointer:
		if to := *(*unsafe.Pointer)(v); to != nil {
			return p.elem.encode(b, to)
		}
		return append(b, null)
	}
	present := p.present(v)
	b = AppendMap(b, bits.OnesCount64(present))
	for ; present != 0; present &= present - 1 {
		f := &p.fields[bits.TrailingZeros64(present)]
		b = f.encode(AppendUint(b, f.key), unsafe.Add(v, f.offset))
	}
	return b
}

// present returns a bit for each field of the struct at v that is not omitted.
func (p *plan) present(v unsafe.Pointer) (set uint64) {
	for i := range p.fields {
		f, empty := &p.fields[i], false
		if at := unsafe.Add(v, f.offset); f.omitEmpty {
			switch f.kind {
			case planUint, planInt, planBool:
				empty = f.load(at) == 0
			case planString:
				empty = *(*string)(at) == ""
			case planBytes, planSlice:
				empty = (*sliceHeader)(at).len == 0
			case planPointer:
				empty = *(*unsafe.Pointer)(at) == nil
			case planStruct:
				empty = f.present(at) == 0
			}
		}
		if !empty {
			set |= 1 << i
		}
	}
	return set
}

// load returns the bits of the integer at v.
func (p *plan) load(v unsafe.Pointer) uint64 {
	switch p.size {
	case 8:
		return *(*uint64)(v)
	case 4:
		return uint64(*(*uint32)(v))
	case 2:
		return uint64(*(*uint16)(v))
	}
	return uint64(*(*uint8)(v))
}
