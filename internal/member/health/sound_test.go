package health

import "testing"

func TestSound(t *testing.T) {
	in := three()
	g := in.Groups[1]
	if !Sound(&in, g) {
		t.Errorf("%+v is not sound", g)
	}
	if g.Unindexed = 60; Sound(&in, g) {
		t.Errorf("%+v is sound", g)
	}
}
