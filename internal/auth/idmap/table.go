package idmap

import (
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// MaxClaims bounds the numbers of users that the table knows, and those of groups.
	MaxClaims = 10_000
	// Fresh is where the numbers begin that the cluster gives out, to a person whose own is taken and as
	// stand-ins: above what useradd, containers and directory services use, and below 1<<31.
	Fresh = 2_100_000_000
	// EmptyGroup is a GID that nobody has. Fresh - 1 is a stand-in on client nodes.
	EmptyGroup = Fresh - 2
	// nameless is where the tree numbers begin of local numbers that have no name on a node, and that are
	// in the tree those of a person who has another there.
	nameless = Fresh + MaxClaims
	// overflow is the kernel's number for an owner that it cannot show. Systems call it by several names.
	overflow = 65534
	// maxName bounds a name, in bytes.
	maxName = 255
)

// Kind says whether a number is a user's or a group's.
type Kind uint8

// The kinds, which index the arrays of this package.
const (
	User  Kind = 0
	Group Kind = 1
)

// Kinds has both.
var Kinds = [...]Kind{User, Group}

// String returns the kind's word.
func (k Kind) String() string { return [...]string{"user", "group"}[k] }

// Account is a name on one node.
type Account struct {
	Name   string `cbor:"1,keyasint"`
	Number uint32 `cbor:"2,keyasint"`
	// Gone: it was removed. It counts until its name or number is given anew, so that what still runs
	// under the number stays who it was.
	Gone bool `cbor:"3,keyasint,omitempty"`
}

// Accounts are a node's, by Kind. No name and no number is there twice.
type Accounts [2][]Account

// Claim says whose a tree number is.
type Claim struct {
	Name   string   `cbor:"1,keyasint"`
	Number uint32   `cbor:"2,keyasint"`
	Also   bool     `cbor:"3,keyasint,omitempty"` // the person's own number is another
	By     ids.Node `cbor:"4,keyasint,omitempty"` // the oldest member that has this account; 0: no member can take it
}

// Table is the cluster's claims, by Kind.
type Table [2][]Claim

// claimable reports whether an account with that number counts.
func claimable(n uint32) bool {
	return n != 0 && n != overflow && n != ^uint32(0) && (n < Fresh || n >= nameless+MaxClaims)
}

// Parse returns the accounts in the text of /etc/passwd or /etc/group. Of two with one name or number
// the first counts, as for the C library.
func Parse(text string) (out []Account) {
	names, numbers := map[string]bool{}, map[uint32]bool{}
	for line := range strings.Lines(text) {
		f := strings.SplitN(strings.TrimSpace(line), ":", 4)
		if len(f) < 4 || f[0] == "" || len(f[0]) > maxName || strings.ContainsAny(f[0][:1], "#+-") {
			continue
		}
		n, err := strconv.ParseUint(f[2], 10, 32)
		if err != nil || names[f[0]] {
			continue
		}
		if names[f[0]] = true; claimable(uint32(n)) && !numbers[uint32(n)] {
			numbers[uint32(n)] = true
			out = append(out, Account{Name: f[0], Number: uint32(n)})
		}
	}
	return out
}

// Then returns what a node has to tell that has told a, and now has those in its files.
func (a Accounts) Then(now Accounts) (out Accounts) {
	for _, k := range Kinds {
		out[k] = slices.Clone(now[k])
		numbers, names := index(now[k])
		for _, x := range a[k] {
			if numbers[x.Name] == 0 && names[x.Number] == "" {
				x.Gone = true
				out[k] = append(out[k], x)
			}
		}
	}
	return out
}

// Equal reports whether both are the same.
func (a Accounts) Equal(b Accounts) bool {
	return slices.Equal(a[User], b[User]) && slices.Equal(a[Group], b[Group])
}

// Untold returns the local numbers that have a name in now which a does not give them.
func (a Accounts) Untold(now Accounts) (s Set) {
	for _, k := range Kinds {
		_, names := index(a[k])
		for _, x := range now[k] {
			if names[x.Number] != x.Name {
				s.add(k, x.Number)
			}
		}
	}
	return s
}

func index(as []Account) (numbers map[string]uint32, names map[uint32]string) {
	numbers, names = make(map[string]uint32, len(as)), make(map[uint32]string, len(as))
	for _, a := range as {
		numbers[a.Name], names[a.Number] = a.Number, a.Name
	}
	return numbers, names
}

// book is the claims of one kind, with their places.
type book struct {
	claims []Claim
	at     map[uint32]int // by number
	own    map[string]int // of each person's own number
}

func open(claims []Claim) *book {
	b := &book{slices.Clone(claims), make(map[uint32]int, len(claims)), make(map[string]int, len(claims))}
	for i, c := range claims {
		if b.at[c.Number] = i; !c.Also {
			b.own[c.Name] = i
		}
	}
	return b
}

// give makes a number a person's, and returns whose it was.
func (b *book) give(name string, number uint32, by ids.Node) (was string) {
	i, known := b.at[number]
	if !known {
		i = len(b.claims)
		b.claims, b.at[number] = append(b.claims, Claim{}), i
	} else if was = b.claims[i].Name; !b.claims[i].Also {
		delete(b.own, was)
	}
	_, also := b.own[name]
	if b.claims[i] = (Claim{name, number, also, by}); !also {
		b.own[name] = i
	}
	return was
}

// provide sees to it that a person has a number of her own: another of hers, or a new one.
func (b *book) provide(name string) {
	if _, has := b.own[name]; has || name == "" {
		return
	}
	if i := slices.IndexFunc(b.claims, func(c Claim) bool { return c.Name == name }); i >= 0 {
		b.claims[i].Also, b.own[name] = false, i
		return
	}
	b.give(name, Fresh+uint32(len(b.claims)), 0)
}

func (b *book) close(k Kind) ([]Claim, error) {
	if len(b.claims) > MaxClaims {
		return nil, errs.E(errs.NoSpace, "", "", "the cluster would have %d %v IDs, limit %d", len(b.claims), k, MaxClaims)
	}
	return b.claims, nil
}

// Enter returns the table with a node's accounts in it. A number goes to who comes first with it. But
// members of a cluster that was there before the table tell in any order: so the first time, a
// node takes its numbers from those that are younger, and they are their people's own. With awaited an older member
// has not told yet, and may take any number: then who is new on a node that has told gets one of the cluster's.
func (t Table) Enter(node ids.Node, as Accounts, first, awaited bool) (_ Table, err error) {
	for _, k := range Kinds {
		b := open(t[k])
		var names []string
		for _, a := range as[k] {
			if i, taken := b.at[a.Number]; !taken && (first || !awaited) || taken && first && b.claims[i].By > node {
				names = append(names, b.give(a.Name, a.Number, node))
				if own, at := b.own[a.Name], b.at[a.Number]; first && b.claims[own].By > node {
					b.claims[own].Also, b.claims[at].Also, b.own[a.Name] = true, false, at
				}
			}
			names = append(names, a.Name)
		}
		for _, name := range names {
			b.provide(name)
		}
		if t[k], err = b.close(k); err != nil {
			return Table{}, err
		}
	}
	return t, nil
}

// Give returns the table in which a tree number is a person's, beside those that she has. Who had it
// and has no other gets a new one.
func (t Table) Give(k Kind, name string, number uint32) (_ Table, err error) {
	b := open(t[k])
	if _, known := b.own[name]; !known {
		return t, errs.E(errs.NotFound, "", "", "no member has had a %v of that name", k).WithRemedy("unum user map")
	}
	if _, known := b.at[number]; !known && !claimable(number) {
		return t, errs.E(errs.Invalid, "", "", "ID %d is reserved and cannot be assigned", number)
	}
	b.provide(b.give(name, number, 0))
	t[k], err = b.close(k)
	return t, err
}
