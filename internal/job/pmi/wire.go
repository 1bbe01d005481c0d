package pmi

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// serve1 answers a request of PMI-1: a line of KEY=VALUE words. PMI-2 begins with one too.
func (t *task) serve1() error {
	line, err := t.in.ReadSlice('\n')
	if err == bufio.ErrBufferFull {
		return errMalformed
	} else if err != nil {
		return errGone
	}
	head, value, _ := strings.Cut(strings.TrimSuffix(string(line), "\n"), " value=") // it comes last, and may have blanks
	f := map[string]string{}
	for word := range strings.FieldsSeq(head) {
		k, v, _ := strings.Cut(word, "=")
		f[k] = v
	}
	reply := func(format string, args ...any) error { return t.send(fmt.Sprintf("cmd="+format+"\n", args...)) }
	switch f["cmd"] {
	case "init":
		if t.joined(true); f["pmi_version"] == "2" {
			t.second = true
			return reply("response_to_init pmi_version=2 pmi_subversion=0 rc=0")
		}
		return reply("response_to_init pmi_version=1 pmi_subversion=1 rc=0")
	case "get_maxes":
		return reply("maxes kvsname_max=256 keylen_max=64 vallen_max=1024")
	case "get_appnum":
		return reply("appnum appnum=0")
	case "get_universe_size":
		return reply("universe_size size=%d", t.size)
	case "get_my_kvsname":
		return reply("my_kvsname kvsname=%s", t.cfg.Name)
	case "put":
		if err := t.put(f["key"], value, false); err != nil {
			return err
		}
		return reply("put_result rc=0 msg=success")
	case "get":
		if value, ok := t.get(f["key"]); ok {
			return reply("get_result rc=0 msg=success value=%s", value)
		}
		return reply("get_result rc=-1 msg=key_not_found value=unknown")
	case "barrier_in":
		if err := t.barrier(t.ctx); err != nil {
			return err
		}
		return reply("barrier_out")
	case "finalize":
		t.joined(false)
		return reply("finalize_ack")
	case "abort":
		code, _ := strconv.Atoi(f["exitcode"])
		return Abort(code)
	case "publish_name", "unpublish_name", "lookup_name":
		return reply("%s_result rc=1 msg=not_supported", strings.TrimSuffix(f["cmd"], "_name"))
	}
	if f["mcmd"] == "spawn" {
		return errSpawn
	}
	return errMalformed
}

var errSpawn = errors.New("wants to spawn further tasks, which only mpirun can")

var errAttributes = errors.New("uses the node attributes of PMI-2, and so needs srun --mpi=pmi2")

// lengthWidth is the size of the decimal length that precedes a message of PMI-2.
const lengthWidth = 6

// read2 reads a request of PMI-2: KEY=VALUE pairs that each end with a semicolon. Within them, that is doubled.
func read2(in io.Reader) (map[string]string, error) {
	head := make([]byte, lengthWidth)
	if _, err := io.ReadFull(in, head); err != nil {
		return nil, errGone
	}
	n, err := strconv.Atoi(strings.TrimSpace(string(head)))
	if err != nil || n < 0 || n > maxMessage {
		return nil, errMalformed
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(in, body); err != nil {
		return nil, errGone
	}
	f := map[string]string{}
	var pair []byte
	for i := 0; i < n; i++ {
		if body[i] != ';' {
			pair = append(pair, body[i])
		} else if i+1 < n && body[i+1] == ';' {
			pair, i = append(pair, ';'), i+1
		} else {
			k, v, _ := strings.Cut(string(pair), "=")
			f[k], pair = v, nil
		}
	}
	return f, nil
}

func escape(value string) string { return strings.ReplaceAll(value, ";", ";;") }

// serve2 answers a request of PMI-2.
func (t *task) serve2() error {
	f, err := read2(t.in)
	if err != nil {
		return err
	}
	if t.cfg.Single && t.cfg.Layout[t.cfg.Node] > 1 && strings.HasSuffix(f["cmd"], "nodeattr") {
		return errAttributes
	}
	found := func(value string, ok bool) string {
		if !ok {
			return "found=FALSE;"
		}
		return "found=TRUE;value=" + escape(value) + ";"
	}
	body, rc := "", 0
	switch f["cmd"] {
	case "fullinit":
		body = fmt.Sprintf("pmi-version=2;pmi-subversion=0;rank=%d;size=%d;appnum=0;debugged=FALSE;pmiverbose=FALSE;", t.rank, t.size)
	case "job-getid":
		body = "jobid=" + t.cfg.Name + ";"
	case "kvs-put", "info-putnodeattr":
		err = t.put(f["key"], f["value"], f["cmd"] != "kvs-put")
	case "kvs-fence":
		err = t.barrier(t.ctx)
	case "kvs-get":
		body = found(t.get(f["key"]))
	case "info-getnodeattr":
		body = found(t.attr(t.ctx, f["key"], strings.EqualFold(f["wait"], "true")))
	case "info-getjobattr":
		value, ok := map[string]string{mappingKey: mapping(t.cfg.Layout), "universeSize": strconv.Itoa(t.size)}[f["key"]]
		body = found(value, ok)
	case "finalize":
		t.second = false
		t.joined(false)
	case "abort":
		err = Abort(1)
	case "spawn":
		err = errSpawn
	default:
		body, rc = "errmsg=not supported;", 1
	}
	if err != nil {
		return err
	}
	if thread, ok := f["thrid"]; ok {
		body = "thrid=" + escape(thread) + ";" + body
	}
	body = fmt.Sprintf("cmd=%s-response;%src=%d;", escape(f["cmd"]), body, rc)
	return t.send(fmt.Sprintf("%-*d%s", lengthWidth, len(body), body))
}
