package findcmd

import (
	"math"
	"math/big"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/find"
)

// test is a flag with a value, which narrows a request. Its meaning, including the rounding, is that of GNU find.
type test struct {
	name, usage string
	apply       func(req *api.FindRequest, value string, now time.Time) error
}

// day is the unit of -mtime, -atime and -ctime.
const day = 24 * time.Hour

var tests = []test{
	{"name", "the name matches a shell `PATTERN`", pattern(false)},
	{"iname", "the name matches a shell `PATTERN`, ignoring case", pattern(true)},
	{"type", "the file is of a `TYPE`: f, d, l, p, s, b or c; separate several by commas", fileType},
	{"user", "the file belongs to `USER`", owner},
	{"group", "the file belongs to `GROUP`", group},
	{"size", "the size, rounded up to the unit c, k, M, G or T, is `N`; without a unit, in blocks of 512 bytes", size},
	{"mtime", "the content was changed `N` whole days ago", age(modified, day)},
	{"mmin", "the content was changed `N` minutes ago", age(modified, time.Minute)},
	{"atime", "the content was read `N` whole days ago", age(accessed, day)},
	{"amin", "the content was read `N` minutes ago", age(accessed, time.Minute)},
	{"ctime", "the content or an attribute was changed `N` whole days ago", age(changed, day)},
	{"cmin", "the content or an attribute was changed `N` minutes ago", age(changed, time.Minute)},
	{"newer", "the content was changed later than that of `FILE`", newer},
	{"mindepth", "test only files at least `LEVELS` below the path", func(req *api.FindRequest, v string, _ time.Time) (err error) {
		req.MinDepth, err = levels(v)
		return err
	}},
	{"maxdepth", "descend at most `LEVELS` below the path", func(req *api.FindRequest, v string, _ time.Time) error {
		n, err := levels(v)
		req.MaxDepth = &n
		return err
	}},
}

func invalid(format string, args ...any) error { return errs.E(errs.Invalid, "", "", format, args...) }

func modified(req *api.FindRequest) **api.FindRange { return &req.Modified }
func accessed(req *api.FindRequest) **api.FindRange { return &req.Accessed }
func changed(req *api.FindRequest) **api.FindRange  { return &req.Changed }

func pattern(ignoreCase bool) func(*api.FindRequest, string, time.Time) error {
	return func(req *api.FindRequest, v string, _ time.Time) error {
		req.Patterns = append(req.Patterns, &api.FindPattern{Text: v, IgnoreCase: ignoreCase})
		return find.Pattern{Text: v}.Check()
	}
}

var fileTypes = map[string]uint32{"f": syscall.S_IFREG, "d": syscall.S_IFDIR, "l": syscall.S_IFLNK, "p": syscall.S_IFIFO,
	"s": syscall.S_IFSOCK, "b": syscall.S_IFBLK, "c": syscall.S_IFCHR}

func fileType(req *api.FindRequest, v string, _ time.Time) error {
	if len(req.Types) > 0 {
		return invalid("give the type once, and separate several by commas")
	}
	for letter := range strings.SplitSeq(v, ",") {
		mode, known := fileTypes[letter]
		if !known {
			return invalid("the types are f, d, l, p, s, b and c")
		}
		req.Types = append(req.Types, mode)
	}
	return nil
}

func owner(req *api.FindRequest, v string, _ time.Time) error {
	return setID(&req.Uid, v, func(name string) (string, error) {
		account, err := passwd.ByName(name)
		return account.Uid, err
	})
}

func group(req *api.FindRequest, v string, _ time.Time) error {
	return setID(&req.Gid, v, passwd.GroupID)
}

// setID sets an ID from a number or a name.
func setID(id **uint32, v string, lookup func(string) (string, error)) error {
	if *id != nil {
		return invalid("a file has only one")
	}
	n, err := strconv.ParseUint(v, 10, 32)
	if err != nil {
		if v, err = lookup(v); err == nil {
			n, err = strconv.ParseUint(v, 10, 32)
		}
	}
	*id = new(uint32(n))
	return err
}

func levels(v string) (uint32, error) {
	n, err := strconv.ParseUint(v, 10, 32)
	if err != nil {
		return 0, invalid("give a whole number")
	}
	return uint32(n), nil
}

// narrow intersects a range, which may be nil, with the numbers from low to high.
func narrow(r **api.FindRange, low, high int64) {
	if *r != nil {
		low, high = max(low, (*r).Min), min(high, (*r).Max)
	}
	*r = &api.FindRange{Min: low, Max: high}
}

var comparison = regexp.MustCompile(`^([-+]?)([0-9]{1,18})([a-zA-Z]*)$`)

// scaled returns base + n*unit, limited to the range of int64.
func scaled(base, n, unit int64) int64 {
	x := new(big.Int).Mul(big.NewInt(n), big.NewInt(unit))
	switch x.Add(x, big.NewInt(base)); {
	case x.IsInt64():
		return x.Int64()
	case x.Sign() < 0:
		return math.MinInt64
	}
	return math.MaxInt64
}

var sizeUnits = map[string]int64{"": 512, "b": 512, "c": 1, "w": 2, "k": 1 << 10, "K": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}

func size(req *api.FindRequest, v string, _ time.Time) error {
	m := comparison.FindStringSubmatch(v)
	if m == nil || sizeUnits[m[3]] == 0 {
		return invalid("give a whole number and one of the units c, k, M, G and T, such as +100M")
	}
	n, _ := strconv.ParseInt(m[2], 10, 64) // 18 digits fit
	switch unit := sizeUnits[m[3]]; m[1] {
	case "+":
		narrow(&req.Size, scaled(1, n, unit), math.MaxInt64)
	case "-":
		narrow(&req.Size, 0, scaled(0, n-1, unit))
	default:
		narrow(&req.Size, scaled(1, n-1, unit), scaled(0, n, unit))
	}
	return nil
}

// age tests how long ago a time is. GNU find rounds days down, but minutes up unless it tests for "less than".
func age(field func(*api.FindRequest) **api.FindRange, unit time.Duration) func(*api.FindRequest, string, time.Time) error {
	return func(req *api.FindRequest, v string, now time.Time) error {
		m := comparison.FindStringSubmatch(v)
		if m == nil || m[3] != "" {
			return invalid("give a whole number without a unit, such as -7 or +30")
		}
		n, _ := strconv.ParseInt(m[2], 10, 64) // 18 digits fit
		after := func(units int64) int64 { return scaled(now.UnixNano()+1, -units, int64(unit)) }
		before := func(units int64) int64 { return scaled(now.UnixNano(), -units, int64(unit)) }
		oldest := n
		if unit == day {
			oldest++
		}
		switch m[1] {
		case "+":
			narrow(field(req), math.MinInt64, before(oldest))
		case "-":
			narrow(field(req), after(n), math.MaxInt64)
		default:
			narrow(field(req), after(oldest), before(oldest-1))
		}
		return nil
	}
}

func newer(req *api.FindRequest, v string, _ time.Time) error {
	info, err := os.Lstat(v)
	if err == nil {
		narrow(&req.Modified, info.ModTime().UnixNano()+1, math.MaxInt64)
	}
	return err
}

// Arguments rewrites the flags of unum find that are written as for find(1), with one dash.
func Arguments(args []string) []string {
	if len(args) == 0 || args[0] != "find" {
		return args
	}
	args = slices.Clone(args)
	for i := 1; i < len(args) && args[i] != "--"; i++ {
		name, dashed := strings.CutPrefix(args[i], "-")
		if name = strings.TrimPrefix(name, "-"); !dashed || len(name) < 2 && name != "o" && name != "a" {
			continue
		}
		args[i] = "--" + name // also if it is unknown, so that the refusal names all of it
		if slices.ContainsFunc(tests, func(t test) bool { return t.name == name }) {
			i++ // its value, which may begin with a dash
		}
	}
	return args
}
