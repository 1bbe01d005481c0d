package idmap

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// users returns accounts as in "ana=1001 bob=1002".
func users(text string) Accounts {
	return Accounts{Parse(strings.NewReplacer("=", ":x:", " ", "::\n").Replace(text + " "))}
}

// cluster is the table, and what the nodes have told.
type cluster struct {
	Table
	told map[ids.Node]Accounts
}

func (c *cluster) tell(t interface{ Fatal(...any) }, n ids.Node, now Accounts) {
	if c.told == nil {
		c.told = map[ids.Node]Accounts{}
	}
	was, known := c.told[n]
	c.told[n] = was.Then(now)
	var err error
	if c.Table, err = c.Enter(n, c.told[n], !known, false); err != nil {
		t.Fatal(err)
	}
}

// sees returns under which number a node shows what a local user of another has made.
func (c *cluster) sees(n, from ids.Node, local uint32) uint32 {
	return c.Map(c.told[n]).ToLocal.Of(User, c.Map(c.told[from]).ToTree.Of(User, local))
}

func TestParse(t *testing.T) {
	got := Parse("root:x:0:0::/:/bin/sh\n# c:x:5:\nana:x:1001:1::/:\ntwin:x:1001:1::/:\nana:x:7:1::/:\n+nis:x:8:\nbad:x:-1:\nnobody:x:65534:\n" +
		"high:x:2100000003:\nstaff:x:50:\ncut:x:10")
	if want := []Account{{Name: "ana", Number: 1001}, {Name: "staff", Number: 50}}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func FuzzParse(f *testing.F) {
	f.Add("ana:x:1001:1::/:\nbob:x:1001:\n")
	f.Fuzz(func(t *testing.T, text string) {
		as := Parse(text)
		if numbers, names := index(as); len(numbers) != len(as) || len(names) != len(as) || names[0] != "" {
			t.Errorf("%v", as)
		}
	})
}

func TestWhoAgreesIsNotTranslated(t *testing.T) {
	var c cluster
	for n, text := range []string{"ana=1001 bob=1002", "ana=1001", "", "bob=1002 eve=1003"} {
		c.tell(t, ids.Node(n+1), users(text))
	}
	for n, as := range c.told {
		if m := c.Map(as); !m.ToTree.Empty() || !m.ToLocal.Empty() {
			t.Errorf("%v translates: %v", n, m)
		}
	}
	if d := Differences([]ids.Node{1, 2, 3, 4}, c.told); len(d) > 0 {
		t.Error(d)
	}
}

func TestStoredNumbersAreTheOldestMembers(t *testing.T) {
	accounts := map[ids.Node]string{1: "ana=1001 bob=1002", 2: "bob=1001 ana=1002 eve=1003 ida=1005", 3: "max=1001 ida=1003"}
	for _, order := range [][]ids.Node{{1, 2, 3}, {3, 2, 1}, {2, 3, 1}, {3, 1, 2}, {2, 1, 3}, {1, 3, 2}} {
		var c cluster
		for _, n := range order {
			c.tell(t, n, users(accounts[n]))
		}
		m := c.Map(c.told[3])
		for number, want := range map[uint32]string{1001: "ana", 1002: "bob", 1003: "eve", 1005: "ida", 1004: ""} {
			if got := m.Name(User, number); got != want {
				t.Errorf("%v: %d is %q's, want %q's", order, number, got, want)
			}
		}
		if own := m.ToTree.Of(User, 1001); own < Fresh || m.Name(User, own) != "max" {
			t.Errorf("%v: max has %d", order, own)
		}
		want := map[ids.Node][]string{2: {"user 1002 is ana (on n1: bob)", "user 1001 is bob (on n1: ana)"}, 3: {"user 1003 is ida (on n2: eve)", "user 1001 is max (on n1: ana)"}}
		if got := Differences([]ids.Node{3, 2, 1}, c.told); !reflect.DeepEqual(got, want) {
			t.Errorf("%v: %v", order, got)
		}
	}
}

func TestAccountsComeAndGo(t *testing.T) {
	var c cluster
	c.tell(t, 1, users("ana=1001"))
	c.tell(t, 2, users("ana=1002 eve=1003"))
	c.tell(t, 1, users("ana=1001 max=1003"))
	if c.Map(c.told[1]).Name(User, 1003) != "eve" {
		t.Error("a new account on the oldest member has taken a number")
	}
	if got := c.Map(c.told[2]).Others(User, 1001); !slices.Equal(got, []uint32{1002}) {
		t.Errorf("ana's other numbers: %v", got)
	}
	c.tell(t, 2, users("eve=1003"))
	if got := c.sees(1, 2, 1002); got != 1001 {
		t.Errorf("what runs as the removed ana is %d", got)
	}
	before, now := c.Map(c.told[2]), users("eve=1003 bob=1002")
	if s := c.told[2].Untold(now); !s.Has(IDs{UID: 1002}) || s.Has(IDs{UID: 1003}) {
		t.Errorf("in doubt: %v", s)
	}
	c.tell(t, 2, now)
	if got := c.sees(1, 2, 1002); got < Fresh {
		t.Errorf("bob, who has her number, is %d", got)
	}
	if s := before.Lost(c.Map(c.told[2])); !s.Has(IDs{UID: 1002}) || s.Has(IDs{UID: 1003}) {
		t.Errorf("held: %v", s)
	}
}

func TestGive(t *testing.T) {
	var c cluster
	c.tell(t, 2, users("ana=1001"))
	c.tell(t, 3, users("bob=1001"))
	bobs := c.Map(c.told[3]).ToTree.Of(User, 1001)
	for _, bad := range []struct {
		name   string
		number uint32
		class  errs.Class
	}{{"eve", 1001, errs.NotFound}, {"", 1001, errs.NotFound}, {"bob", 0, errs.Invalid}, {"bob", 65534, errs.Invalid}, {"bob", Fresh + 77, errs.Invalid}} {
		if _, err := c.Give(User, bad.name, bad.number); !errs.Has(err, bad.class) {
			t.Errorf("%v: %v", bad, err)
		}
	}
	c.Table, _ = c.Give(User, "bob", 1001)
	c.tell(t, 1, users("eve=1001")) // older, but an administrator has spoken
	if m := c.Map(c.told[3]); m.ToLocal.Of(User, 1001) != 1001 || m.ToLocal.Of(User, bobs) != 1001 {
		t.Errorf("bob has not both numbers: %v", m)
	}
	if m := c.Map(c.told[2]); m.ToLocal.Of(User, 1001) == 1001 || m.Name(User, m.ToTree.Of(User, 1001)) != "ana" {
		t.Errorf("ana has kept it, or has none: %v", m)
	}
}

func TestFullTable(t *testing.T) {
	var as Accounts
	for i := range uint32(MaxClaims + 1) {
		as[Group] = append(as[Group], Account{Name: fmt.Sprint("g", i), Number: i + 1})
	}
	if _, err := (Table{}).Enter(1, as, true, false); !errs.Has(err, errs.NoSpace) {
		t.Error(err)
	}
}

// TestNobodyBecomesAnother has nodes tell any accounts, and numbers given to anybody.
func TestNobodyBecomesAnother(t *testing.T) {
	name, number := rapid.SampledFrom([]string{"a", "b", "c", "d", "e"}), rapid.Uint32Range(1, 6)
	rapid.Check(t, func(t *rapid.T) {
		var c cluster
		for range rapid.IntRange(1, 12).Draw(t, "steps") {
			text := ""
			for range rapid.IntRange(0, 5).Draw(t, "accounts") {
				text += fmt.Sprintf("%s=%d ", name.Draw(t, "name"), number.Draw(t, "number"))
			}
			c.tell(t, ids.Node(rapid.IntRange(1, 3).Draw(t, "node")), users(text))
			if rapid.IntRange(0, 3).Draw(t, "give") == 0 {
				c.Table, _ = c.Give(User, name.Draw(t, "to"), number.Draw(t, "gift"))
			}
			for n, as := range c.told {
				m := c.Map(as)
				who := func(tree uint32) string {
					if name := m.Name(User, tree); name != "" {
						return name
					}
					return fmt.Sprint(tree)
				}
				for _, a := range as[User] {
					if got := who(m.ToTree.Of(User, a.Number)); got != a.Name {
						t.Fatalf("%v on %v is %s", a, n, got)
					}
				}
				trees := []uint32{0, 1, 2, 3, 4, 5, 6, 7}
				for _, local := range trees[:8] {
					tree := m.ToTree.Of(User, local)
					if trees = append(trees, tree); m.ToLocal.Of(User, tree) != local {
						t.Fatalf("on %v what %d makes is not his: %v", n, local, m)
					}
				}
				for _, x := range c.Table[User] {
					trees = append(trees, x.Number)
				}
				for _, a := range trees {
					for _, b := range trees {
						if (m.ToLocal.Of(User, a) == m.ToLocal.Of(User, b)) != (who(a) == who(b)) {
							t.Fatalf("on %v: %d of %s, %d of %s: %v", n, a, who(a), b, who(b), m)
						}
					}
					if got := who(m.ToTree.Of(User, m.ToLocal.Of(User, a))); got != who(a) {
						t.Fatalf("on %v a command of %s runs as %s", n, who(a), got)
					}
				}
			}
		}
	})
}

// TestFormatIsGolden: the record keeps these bytes.
func TestFormatIsGolden(t *testing.T) {
	got := fmt.Sprintf("%x %x", wire.MustMarshal(Table{{{"a", 7, true, 2}}, {{"g", 8, false, 0}}}), wire.MustMarshal(Accounts{{{"a", 7, true}}, {{"g", 8, false}}}))
	if want := "8281a4016161020703f5040281a20161670208 8281a3016161020703f581a20161670208"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

// In whatever order the members of an older cluster tell, a person's own number is the oldest one's: machines that have
// her from a directory service know her by it. And a member that tells late takes nothing from who has come since.
func TestLateMember(t *testing.T) {
	var table Table
	enter := func(n ids.Node, first, awaited bool, users ...Account) {
		var err error
		if table, err = table.Enter(n, Accounts{User: users}, first, awaited); err != nil {
			t.Fatal(err)
		}
	}
	third := []Account{{Name: "ana", Number: 1000}, {Name: "carol", Number: 1003}}
	enter(3, true, true, third[0])
	enter(3, false, true, third...)
	carol := table.Map(Accounts{User: third}).ToTree.Of(User, 1003)
	enter(1, true, false, Account{Name: "ana", Number: 1001}, Account{Name: "dave", Number: 1003})
	m := table.Map(Accounts{})
	if m.Name(User, carol) != "carol" || m.Name(User, 1003) != "dave" {
		t.Errorf("what carol has stored under %d is %s's; 1003 is %s's", carol, m.Name(User, carol), m.Name(User, 1003))
	}
	if m.ToLocal.Of(User, 1001) != 1001 || m.ToLocal.Of(User, 1000) != 1001 || m.ToTree.Of(User, 1001) != 1001 {
		t.Errorf("on a machine without accounts: %+v", m)
	}
}
