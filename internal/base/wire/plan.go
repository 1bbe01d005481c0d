package wire

import (
	"cmp"
	"encoding"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/fxamacker/cbor/v2"
)

// plan describes the memory layout of a plain type, which is then encoded and decoded without reflection
// (decision 0076). Plain types are integers, booleans, strings and byte arrays, and slices of, pointers to
// and integer-keyed structs of plain types.
type plan struct {
	kind   planKind
	size   uintptr
	typ    reflect.Type
	elem   *plan   // of a slice or pointer
	fields []field // of a struct, by key
	// others are optional fields of the outermost struct that are not plain. The plan applies while they are nil.
	others []field
}

type planKind uint8

const (
	planUint planKind = iota
	planInt
	planBool
	planString
	planBytes
	planByteArray
	planSlice
	planPointer
	planStruct
)

type field struct {
	plan
	key       uint64
	offset    uintptr
	omitEmpty bool
}

// maxFields is the most fields of a plain struct: one bit of a word for each.
const maxFields = 64

var (
	plans sync.Map // reflect.Type to *plan

	customCodecs = []reflect.Type{
		reflect.TypeFor[cbor.Marshaler](), reflect.TypeFor[cbor.Unmarshaler](),
		reflect.TypeFor[encoding.BinaryMarshaler](), reflect.TypeFor[encoding.BinaryUnmarshaler](),
	}
)

// planFor returns the plan of t, or nil if t is not plain.
func planFor(t reflect.Type) *plan {
	p, ok := plans.Load(t)
	if !ok {
		p, _ = plans.LoadOrStore(t, newPlan(t, 0))
	}
	return p.(*plan)
}

func newPlan(t reflect.Type, depth int) *plan {
	if depth == maxNesting || slices.ContainsFunc(customCodecs, reflect.PointerTo(t).Implements) {
		return nil
	}
	p := &plan{size: t.Size(), typ: t}
	switch k := t.Kind(); {
	case k >= reflect.Uint && k <= reflect.Uint64:
		p.kind = planUint
	case k >= reflect.Int && k <= reflect.Int64:
		p.kind = planInt
	case k == reflect.Bool:
		p.kind = planBool
	case k == reflect.String:
		p.kind = planString
	case k == reflect.Slice && t.Elem() == reflect.TypeFor[byte]():
		p.kind = planBytes
	case k == reflect.Array && t.Elem() == reflect.TypeFor[byte]() && t.Len() > 0:
		p.kind = planByteArray
	case k == reflect.Slice && t.Elem().Kind() != reflect.Uint8:
		if p.kind, p.elem = planSlice, newPlan(t.Elem(), depth+1); p.elem == nil {
			return nil
		}
	case k == reflect.Pointer && t.Elem().Kind() != reflect.Pointer:
		if p.kind, p.elem = planPointer, newPlan(t.Elem(), depth+1); p.elem == nil {
			return nil
		}
	case k == reflect.Struct && p.addFields(t, 0, depth) && len(p.fields) > 0 && len(p.fields) <= maxFields:
		p.kind = planStruct
		slices.SortFunc(p.fields, func(a, b field) int { return cmp.Compare(a.key, b.key) })
	default:
		return nil
	}
	return p
}

// addFields adds the fields of a struct that lies at base, and reports whether all are plain.
func (p *plan) addFields(t reflect.Type, base uintptr, depth int) bool {
	for i := range t.NumField() {
		f := t.Field(i)
		tag := f.Tag.Get("cbor")
		switch {
		case f.Anonymous:
			if f.Tag != "" || f.Type.Kind() != reflect.Struct || !p.addFields(f.Type, base+f.Offset, depth) {
				return false
			}
			continue
		case tag == "-" || !f.IsExported() && tag == "":
			continue
		}
		tag, omitEmpty := strings.CutSuffix(tag, ",omitempty")
		tag, keyed := strings.CutSuffix(tag, ",keyasint")
		key, err := strconv.ParseUint(tag, 10, 16)
		if !keyed || err != nil || !f.IsExported() || slices.ContainsFunc(slices.Concat(p.fields, p.others), func(f field) bool { return f.key == key }) {
			return false
		}
		switch of, k := newPlan(f.Type, depth+1), f.Type.Kind(); {
		case of != nil:
			p.fields = append(p.fields, field{*of, key, base + f.Offset, omitEmpty})
		case depth == 0 && omitEmpty && f.Type.Name() == "" && (k == reflect.Pointer || k == reflect.Slice):
			p.others = append(p.others, field{key: key, offset: base + f.Offset})
		default:
			return false
		}
	}
	return true
}
