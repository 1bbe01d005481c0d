package inodestate

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/fs/lease"
)

var update = flag.Bool("update", false, "write what the rules say into the stories")

var (
	modes    = []string{None: "none", lease.Read: "read", lease.Write: "write"}
	verdicts = []string{Go: "go", Fail: "fail", Fill: "fill", AwaitSession: "await the session", AwaitGrowth: "await the growth", Await: "await", Acquire: "acquire"}
	steps    = []string{Wait: "wait", ExpireNames: "expire names", EmptyPages: "empty pages", Ship: "ship", Finish: "finish"}
	outcomes = []string{Late: "late", GiveBack: "give back", First: "first", Further: "further", Again: "again"}
)

// story is an inode, and what its caller knows.
type story struct {
	Inode
	session Session
}

// event does one line of a story, and returns what the rules say.
func (s *story) event(t *testing.T, words []string) any {
	has := func(word string) bool { return slices.Contains(words[1:], word) }
	number := func(i int) uint64 {
		n, err := strconv.ParseUint(words[i], 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	mode := func() lease.Mode { return lease.Mode(slices.Index(modes, words[1])) }
	admit := func(n Need) any {
		v := s.Admit(n, s.session)
		if v == Acquire {
			return "acquire " + modes[s.Wanted(n.Mode)]
		}
		return verdicts[v]
	}
	if f := map[string]func(){
		"ask": s.Ask, "answered": s.Answered, "expect": s.Expect, "arrived": s.Arrived, "drop": s.Drop, "done": s.Done,
		"open-writer": s.Pages.OpenWriter, "grow": s.Growth.Grow, "grown": s.Growth.Grown, "unbar": s.Growth.Unbar,
		"revoke": s.Revoke, "stuck": s.Stuck, "emptied": s.Emptied, "end": s.End, "lose": s.Lose, "purged": s.Purged,
		"stop-names": s.StopNames, "names-expired": s.NamesExpired, "shut": s.Shut, "reopen": s.Reopen, "keep": s.Keep, "unkeep": s.Unkeep,
	}[words[0]]; f != nil {
		f()
		return nil
	}
	switch words[0] {
	case "session":
		s.session = Session{Epoch: number(1), Open: !has("none"), Sure: has("sure"), Resuming: has("resuming")}
	case "enter":
		return s.Enter(s.session.Epoch)
	case "inherit":
		s.Inherit(mode(), number(2))
	case "grant":
		return outcomes[s.Grant(mode(), number(2))]
	case "stat":
		return admit(Need{Mode: lease.Read})
	case "read":
		return admit(Need{Mode: lease.Read, Content: true, Pages: true, End: has("end")})
	case "write":
		return admit(Need{Mode: lease.Write, Content: true})
	case "page-back":
		return admit(Need{Mode: lease.Write, Content: true, Launder: true})
	case "create":
		return admit(Need{Mode: lease.Write, Names: true})
	case "replying":
		s.Replying(has("end"))
	case "replied":
		s.Replied(has("read"))
	case "bar":
		s.Growth.Bar()
	case "barred":
		return s.Growth.Barred()
	case "grow-step":
		return steps[s.GrowStep()]
	case "awaits":
		return s.Awaits(number(1))
	case "recall":
		return s.Recall(number(1), s.session.Epoch)
	case "step":
		return steps[s.RevokeStep(Facts{Dir: has("dir"), InKernel: true, Unshipped: has("unshipped")})]
	case "may-promise":
		return s.MayPromise()
	case "cache-pages":
		s.Pages.SetPaged(true)
	case "may-store":
		return s.MayStore(0)
	case "may-be-undone":
		return s.MayBeUndone(number(1), number(2))
	case "map":
		s.Pages.SetMapped(true)
	case "write-past":
		s.Pages.WritePast(number(1), number(2))
	case "written-past":
		s.Pages.WrittenPast(number(1), number(2))
	case "filled":
		return s.Pages.Filled(number(1), number(2))
	case "current":
		from, to := s.Pages.Current(number(1), number(2))
		return fmt.Sprint(from, to)
	default:
		t.Fatalf("no event %q", words[0])
	}
	return nil
}

// TestStories: each line of a story is an event, then "=>" and what the rules say; "#" begins a comment.
func TestStories(t *testing.T) {
	paths, _ := filepath.Glob("testdata/*.txt")
	if len(paths) == 0 {
		t.Fatal("no stories")
	}
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			s := story{session: Session{Open: true, Sure: true}}
			lines := strings.Split(string(text), "\n")
			for i, line := range lines {
				event, _, _ := strings.Cut(line, " => ")
				if event == "" || event[0] == '#' {
					continue
				}
				if said := s.event(t, strings.Fields(event)); said != nil {
					event = fmt.Sprint(event, " => ", said)
				}
				if lines[i] = event; event != line && !*update {
					t.Errorf("%s:%d: %q, want %q", path, i+1, event, line)
				}
			}
			if *update {
				if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}
