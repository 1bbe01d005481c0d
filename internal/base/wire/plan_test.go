package wire

import (
	"bytes"
	"math/big"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"
)

type sparse struct {
	N int `cbor:"0,keyasint,omitempty"`
}

type Embedded struct {
	N uint16 `cbor:"100,keyasint"`
}

// everyKind has each kind of plain field, with and without omitempty.
type everyKind struct {
	Skipped int `cbor:"-"`
	Embedded
	A0  uint8         `cbor:"1,keyasint"`
	B0  uint8         `cbor:"270,keyasint,omitempty"`
	A1  uint16        `cbor:"2,keyasint"`
	B1  uint16        `cbor:"269,keyasint,omitempty"`
	A2  uint32        `cbor:"3,keyasint"`
	B2  uint32        `cbor:"268,keyasint,omitempty"`
	A3  uint64        `cbor:"4,keyasint"`
	B3  uint64        `cbor:"267,keyasint,omitempty"`
	A4  uint          `cbor:"5,keyasint"`
	B4  uint          `cbor:"266,keyasint,omitempty"`
	A5  int8          `cbor:"6,keyasint"`
	B5  int8          `cbor:"265,keyasint,omitempty"`
	A6  int16         `cbor:"7,keyasint"`
	B6  int16         `cbor:"264,keyasint,omitempty"`
	A7  int32         `cbor:"8,keyasint"`
	B7  int32         `cbor:"263,keyasint,omitempty"`
	A8  time.Duration `cbor:"9,keyasint"`
	B8  time.Duration `cbor:"262,keyasint,omitempty"`
	A9  int           `cbor:"10,keyasint"`
	B9  int           `cbor:"261,keyasint,omitempty"`
	A10 bool          `cbor:"11,keyasint"`
	B10 bool          `cbor:"260,keyasint,omitempty"`
	A11 string        `cbor:"12,keyasint"`
	B11 string        `cbor:"259,keyasint,omitempty"`
	A12 []byte        `cbor:"13,keyasint"`
	B12 []byte        `cbor:"258,keyasint,omitempty"`
	A13 [3]byte       `cbor:"14,keyasint"`
	B13 [3]byte       `cbor:"257,keyasint,omitempty"`
	A14 *[3]byte      `cbor:"15,keyasint"`
	B14 *[3]byte      `cbor:"256,keyasint,omitempty"`
	A15 []string      `cbor:"16,keyasint"`
	B15 []string      `cbor:"255,keyasint,omitempty"`
	A16 [][]byte      `cbor:"17,keyasint"`
	B16 [][]byte      `cbor:"254,keyasint,omitempty"`
	A17 []sparse      `cbor:"18,keyasint"`
	B17 []sparse      `cbor:"253,keyasint,omitempty"`
	A18 []*sparse     `cbor:"19,keyasint"`
	B18 []*sparse     `cbor:"252,keyasint,omitempty"`
	A19 *sparse       `cbor:"20,keyasint"`
	B19 *sparse       `cbor:"251,keyasint,omitempty"`
	A20 sparse        `cbor:"21,keyasint"`
	B20 sparse        `cbor:"250,keyasint,omitempty"`
	A21 Embedded      `cbor:"22,keyasint"`
	B21 Embedded      `cbor:"249,keyasint,omitempty"`
	A22 *bool         `cbor:"23,keyasint"`
	B22 *bool         `cbor:"248,keyasint,omitempty"`
	A23 *[]int        `cbor:"24,keyasint"`
	B23 *[]int        `cbor:"247,keyasint,omitempty"`
}

func randomize(r *rand.Rand, v reflect.Value) {
	if r.IntN(4) == 0 {
		return
	}
	switch k := v.Kind(); {
	case v.CanUint():
		v.SetUint(r.Uint64() >> r.IntN(64))
	case v.CanInt():
		v.SetInt(int64(r.Uint64()) >> r.IntN(64))
	case k == reflect.Bool:
		v.SetBool(true)
	case k == reflect.String:
		v.SetString(string(bytes.Repeat([]byte{byte(r.Uint32())}, r.IntN(30))))
	case k == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		randomize(r, v.Elem())
	case k == reflect.Struct:
		for i := range v.NumField() {
			randomize(r, v.Field(i))
		}
	default:
		if n := r.IntN(3); k == reflect.Slice {
			v.Set(reflect.MakeSlice(v.Type(), n, n))
		}
		for i := range v.Len() {
			randomize(r, v.Index(i))
		}
	}
}

func randomValue(r *rand.Rand) (v everyKind) {
	randomize(r, reflect.ValueOf(&v).Elem())
	return v
}

// decodeBoth compares the two decoders, and reports whether the plan has accepted b.
func decodeBoth(t *testing.T, b []byte) bool {
	var got, want everyKind
	input := bytes.Clone(b)
	ok := unmarshalPlain(input, &got)
	clear(input) // the result must not share it
	if ok {
		if err := dec.Unmarshal(b, &want); err != nil {
			t.Fatalf("%x was accepted, but the library says: %v", b, err)
		}
	}
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("%x:\n got %+v\nwant %+v", b, got, want)
	}
	return ok
}

func TestPlansAgreeWithTheLibrary(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		v := randomValue(r)
		want, err := enc.Marshal(v)
		if got := marshalPlain(v); err != nil || !bytes.Equal(got, want) || !bytes.Equal(marshalPlain(&v), want) {
			t.Fatalf("%+v: %v\n got %x\nwant %x", v, err, got, want)
		}
		if !decodeBoth(t, want) {
			t.Fatalf("%x was left to the library", want)
		}
		decodeBoth(t, want[:r.IntN(len(want))])
		decodeBoth(t, append(want, 0))
		for range 20 {
			damaged := bytes.Clone(want)
			damaged[r.IntN(len(want))] ^= byte(r.Uint32() >> r.IntN(32))
			decodeBoth(t, damaged)
		}
	}
}

func TestOtherTypesHaveNoPlan(t *testing.T) {
	type recursive struct {
		Next *recursive `cbor:"1,keyasint"`
	}
	type shadowing struct {
		Embedded
		M int `cbor:"100,keyasint"`
	}
	type array struct {
		_ struct{} `cbor:",toarray"`
		N int      `cbor:"1,keyasint"`
	}
	type zero struct {
		N []int `cbor:"1,keyasint,omitzero"`
	}
	for _, v := range []any{recursive{Next: nil}, shadowing{}, array{}, zero{}, struct{ N int }{}, struct{ *Embedded }{},
		time.Time{}, big.Int{}, cbor.RawMessage{}, map[int]int{}, []any{}, 0.5, [2]int{}, []planKind{}} {
		if planFor(reflect.TypeOf(v)) != nil {
			t.Errorf("%T has a plan", v)
		}
	}
}

func TestOptionalFieldsOfOtherTypes(t *testing.T) {
	type mixed struct {
		N      int              `cbor:"1,keyasint"`
		Raw    *cbor.RawMessage `cbor:"2,keyasint,omitempty"`
		Floats []float64        `cbor:"3,keyasint,omitempty"`
	}
	for i, v := range []mixed{{N: 1}, {Raw: &cbor.RawMessage{1}}, {Floats: []float64{0.5}}} {
		want, _ := enc.Marshal(v)
		var back mixed
		if err := Unmarshal(want, &back); err != nil || !reflect.DeepEqual(back, v) || !bytes.Equal(MustMarshal(v), want) {
			t.Errorf("%+v became %x and %+v, %v", v, MustMarshal(v), back, err)
		}
		if plain := marshalPlain(v) != nil; plain != (i == 0) {
			t.Errorf("%+v: plain is %v", v, plain)
		}
	}
}

func TestUnmarshalKeepsDefaults(t *testing.T) {
	v := sparse{N: 7}
	if err := Unmarshal(MustMarshal(Embedded{1}), &v); err != nil || v.N != 7 {
		t.Errorf("%+v, %v", v, err)
	}
}

func FuzzPlans(f *testing.F) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 8 {
		f.Add(MustMarshal(randomValue(r)))
	}
	f.Fuzz(func(t *testing.T, b []byte) { decodeBoth(t, b) })
}
