package pmi

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/job/gather"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// converse has a task send requests, and returns the answers.
func converse(ctx context.Context, s *Server, rank int, requests string) (string, error) {
	var out strings.Builder
	err := s.Serve(ctx, rank, struct {
		io.Reader
		io.Writer
	}{strings.NewReader(requests), &out}, func(joined bool) { fmt.Fprintf(&out, "[%v]", joined) })
	return out.String(), err
}

func second(messages ...string) (text string) {
	for _, m := range messages {
		text += fmt.Sprintf("%-6d%s", len(m), m)
	}
	return text
}

// Two nodes have three tasks, which speak both versions.
func TestTasksFindEachOther(t *testing.T) {
	var table gather.Table
	node := func(i int) *Server {
		return NewServer(Config{Name: "s", Layout: []int{2, 1}, Node: i, Exchange: func(round int, data []byte) ([][]byte, error) {
			return table.Join(t.Context(), 0, &jobapi.Gather{Name: fmt.Sprint(round), Index: i, Count: 2, Data: data})
		}})
	}
	const init2, inited2 = "cmd=init pmi_version=2 pmi_subversion=0\n", "[true]cmd=response_to_init pmi_version=2 pmi_subversion=0 rc=0\n"
	a, b := node(0), node(1)
	var wg sync.WaitGroup
	defer wg.Wait()
	for rank, c := range []struct {
		s              *Server
		requests, want string
	}{
		{a, init2 + second("cmd=info-getnodeattr;key=n;wait=TRUE;", "cmd=kvs-put;key=a;value=x;;y;", "cmd=kvs-fence;thrid=7;", "cmd=kvs-get;key=b;", "cmd=kvs-get;key=c;"),
			inited2 + second("cmd=info-getnodeattr-response;found=TRUE;value=1;rc=0;", "cmd=kvs-put-response;rc=0;", "cmd=kvs-fence-response;thrid=7;rc=0;",
				"cmd=kvs-get-response;found=TRUE;value=p q;;\xff;rc=0;", "cmd=kvs-get-response;found=FALSE;rc=0;")},
		{a, init2 + second("cmd=fullinit;", "cmd=info-putnodeattr;key=n;value=1;", "cmd=kvs-fence;", "cmd=finalize;"),
			inited2 + second("cmd=fullinit-response;pmi-version=2;pmi-subversion=0;rank=1;size=3;appnum=0;debugged=FALSE;pmiverbose=FALSE;rc=0;",
				"cmd=info-putnodeattr-response;rc=0;", "cmd=kvs-fence-response;rc=0;") + "[false]" + second("cmd=finalize-response;rc=0;")},
		{b, "cmd=put kvsname=s key=b value=p q;\xff\ncmd=barrier_in\ncmd=get kvsname=s key=a\ncmd=get key=PMI_process_mapping\ncmd=get key=n\n",
			"cmd=put_result rc=0 msg=success\ncmd=barrier_out\ncmd=get_result rc=0 msg=success value=x;y\n" +
				"cmd=get_result rc=0 msg=success value=(vector,(0,1,2),(1,1,1))\ncmd=get_result rc=-1 msg=key_not_found value=unknown\n"},
	} {
		wg.Go(func() {
			if got, err := converse(t.Context(), c.s, rank, c.requests); got != c.want || err != nil {
				t.Errorf("rank %d got\n%q, %v; want\n%q", rank, got, err, c.want)
			}
		})
	}
}

func TestRequestsThatEndTheStep(t *testing.T) {
	for requests, want := range map[string]error{
		"cmd=abort exitcode=7\n": Abort(7), "mcmd=spawn\n": errSpawn, "hello\n": errMalformed, strings.Repeat("x", maxMessage+1): errMalformed,
		"cmd=init pmi_version=2\n999999": errMalformed, "cmd=get_maxes\ncmd=": nil,
	} {
		if _, err := converse(t.Context(), NewServer(Config{Layout: []int{1}}), 0, requests); err != want {
			t.Errorf("%.40q: %v, want %v", requests, err, want)
		}
	}
}

// FuzzServe checks that no input makes the server panic or hang.
func FuzzServe(f *testing.F) {
	f.Add("cmd=init pmi_version=1\ncmd=put key=a value=b\ncmd=barrier_in\ncmd=get key=a\ncmd=finalize\n")
	f.Add("cmd=init pmi_version=2\n" + second("cmd=kvs-put;key=;;;value=;", "cmd=info-getnodeattr;wait=true;", "cmd=kvs-fence;"))
	f.Fuzz(func(t *testing.T, requests string) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		converse(ctx, NewServer(Config{Layout: []int{1}}), 0, requests)
	})
}

// Under mpirun, the two tasks of one node have a server each.
func TestServerForEachTask(t *testing.T) {
	var table gather.Table
	var wg sync.WaitGroup
	defer wg.Wait()
	for rank := range 2 {
		s := NewServer(Config{Layout: []int{2}, Single: true, Exchange: func(round int, data []byte) ([][]byte, error) {
			return table.Join(t.Context(), 0, &jobapi.Gather{Name: fmt.Sprint(round), Index: rank, Count: 2, Data: data})
		}})
		wg.Go(func() {
			got, err := converse(t.Context(), s, rank, fmt.Sprintf("cmd=put key=%d value=from%[1]d\ncmd=barrier_in\ncmd=get key=%d\n", rank, 1-rank)+
				"cmd=init pmi_version=2\n"+second("cmd=info-getnodeattr;key=n;wait=TRUE;"))
			if !strings.Contains(got, fmt.Sprint("value=from", 1-rank)) || err != errAttributes {
				t.Errorf("rank %d got %q, %v", rank, got, err)
			}
		})
	}
}
