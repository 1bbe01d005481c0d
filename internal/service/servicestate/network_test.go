package servicestate

import "testing"

func TestJoined(t *testing.T) {
	all := []*Service{{Current: Version{App: Membership{Name: "db", Networks: []Attachment{{Name: "back", Internal: true}, {Name: "front"}}}}}}
	for in, want := range map[[2]string][2]bool{{"shop", "back"}: {true, true}, {"shop", "front"}: {true, false}, {"shop", "bakc"}: {}, {"db", "back"}: {}} {
		if shared, internal := Joined(in[0], in[1], all); [2]bool{shared, internal} != want {
			t.Errorf("%v: shared %v, internal %v", in, shared, internal)
		}
	}
}
