package queueserver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"mime"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// mailLimit bounds one run of the mail command.
	mailLimit = 30 * time.Second
	// maxMailedTasks bounds the arrays whose tasks may each have their own mail, so that one cannot fill the outbox.
	maxMailedTasks = 1000
	// maxRecipients bounds the addresses of one job.
	maxRecipients = 8
	// shownOutput bounds what an error repeats of the mail command's output, in bytes.
	shownOutput = 200
)

// address matches a user's name or a plain address. It excludes what a mail program could take for an option, a file, a
// command or another header.
var address = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.+'=-]*(@[A-Za-z0-9][A-Za-z0-9.-]*)?$`)

// recipients returns the addresses of a list, or nil if one is unusable.
func recipients(list string) []string {
	to := strings.Split(list, ",")
	for i := range to {
		if to[i] = strings.Trim(to[i], " "); !address.MatchString(to[i]) {
			return nil
		}
	}
	if len(to) > maxRecipients || len(list) > queuestate.MaxText {
		return nil
	}
	return to
}

// mailOf returns what a job gets of the mail that it asks for. No job is refused for its mail, because many scripts have a
// placeholder for the address.
func (s *Server) mailOf(m *api.Mail, sub *queuestate.Submission, nodes []queuestate.Capacity, remarks *[]string) (out queuestate.Mail) {
	for event, wanted := range map[queuestate.Events]bool{queuestate.OnBegin: m.GetBegin(), queuestate.OnEnd: m.GetEnd(),
		queuestate.OnFailure: m.GetFail(), queuestate.OnRequeue: m.GetRequeue(), queuestate.OnTimeout: m.GetTimeLimit()} {
		if wanted {
			out.On |= event
		}
	}
	remark := func(format string, args ...any) { *remarks = append(*remarks, api.Text(fmt.Sprintf(format, args...))) }
	if out.Notify = m.GetNotify(); m.GetTo() != "" || out.On != 0 && !out.Notify {
		out.To = s.addresses(m.GetTo(), sub.UID, nodes, remark)
	}
	if out.To == "" && !out.Notify {
		return queuestate.Mail{}
	}
	if out.EachTask = m.GetEachTask(); out.EachTask && sub.Tasks() > maxMailedTasks {
		remark("mail is sent only about the whole array, because it has more than %d tasks", maxMailedTasks)
		out.EachTask = false
	}
	return out
}

// addresses returns to whom a user's mail goes, or "" with a remark.
func (s *Server) addresses(to string, uid uint32, nodes []queuestate.Capacity, remark func(string, ...any)) string {
	if !slices.ContainsFunc(nodes, func(c queuestate.Capacity) bool { return c.Mail }) {
		remark("no mail is sent, because no node has the setting mail-command")
		return ""
	}
	if to == "" {
		people := s.cfg.People()
		if to = people.Name(idmap.User, uid); to == "" {
			a, _ := passwd.ByUID(people.ToLocal.Of(idmap.User, uid)) // the remark below covers a user without a name
			to = a.Username
		}
	}
	if recipients(to) == nil {
		remark("no mail is sent, because %.80q is not a list of up to %d addresses", to, maxRecipients)
		return ""
	}
	return to
}

func mailToAPI(m queuestate.Mail) *api.Mail {
	if m == (queuestate.Mail{}) {
		return nil
	}
	return &api.Mail{To: api.Text(m.To), Begin: m.On&queuestate.OnBegin != 0, End: m.On&queuestate.OnEnd != 0, Fail: m.On&queuestate.OnFailure != 0,
		Requeue: m.On&queuestate.OnRequeue != 0, TimeLimit: m.On&queuestate.OnTimeout != 0, EachTask: m.EachTask, Notify: m.Notify}
}

// message returns the mail for a notice. What users have written appears only as printable text within a line.
func message(n *queuestate.Notice) ([]byte, error) {
	to := recipients(n.To)
	if to == nil {
		return nil, errs.E(errs.Invalid, "", "", "%.80q is not a list of addresses", n.To)
	}
	title, body := summarize(n)
	subject := mime.QEncoding.Encode("utf-8", title)
	var b bytes.Buffer
	fmt.Fprintf(&b, "To: %s\nSubject: %s\nDate: %s\n", strings.Join(to, ", "), strings.ReplaceAll(subject, "?= =?", "?=\n =?"), time.Unix(0, n.Time).Format(time.RFC1123Z))
	b.WriteString("Auto-Submitted: auto-generated\nMIME-Version: 1.0\nContent-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\n")
	b.WriteString(body)
	return b.Bytes(), nil
}

// summarize says what has happened to a job, in one line and in several.
func summarize(n *queuestate.Notice) (title, body string) {
	job, name := fmt.Sprint(uint64(n.Job)), printable.String(n.Name)
	if n.Index != nil {
		job += fmt.Sprintf("_%d", *n.Index)
	}
	what := "began"
	if n.Event&queuestate.OnRequeue != 0 {
		what = "was requeued"
	} else if n.Event&queuestate.OnEnd != 0 {
		what = "ended: " + strings.ReplaceAll(strings.ToLower(finalStates[n.Outcome].String()), "_", " ")
	}
	var b strings.Builder
	fmt.Fprintf(&b, "Job %s %s.\n\nName: %.200s\n", job, what, name)
	if n.Tasks > 0 {
		fmt.Fprintf(&b, "Completed tasks: %d of %d\n", n.Completed, n.Tasks)
	}
	if n.Ran > 0 {
		fmt.Fprintf(&b, "Run time: %v\nExit code: %d\n", time.Duration(n.Ran).Round(time.Second), n.Code)
	}
	if n.Text != "" {
		fmt.Fprintf(&b, "Reason: %.240s\n", printable.String(n.Text))
	}
	return fmt.Sprintf("Unum job %s (%.60s) %s", job, name, what), b.String()
}

// permanentCodes are the exit codes with which sendmail refuses a message itself: bad data or an unknown user.
// 68, an unknown host, is not among them: msmtp before 1.8.24 also returns it when DNS fails temporarily.
var permanentCodes = []int{65, 67}

// sendMail runs the mail command for a notice. Class Invalid: another attempt would fail too.
func sendMail(ctx context.Context, command []string, n *queuestate.Notice) error {
	if len(command) == 0 {
		return errs.E(errs.Unavailable, "", "", "the node has no mail-command")
	}
	text, err := message(n)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, mailLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stdin, cmd.Dir, cmd.WaitDelay = bytes.NewReader(text), "/", time.Second
	if _, err = cmd.Output(); err == nil || errors.Is(err, exec.ErrWaitDelay) { // it may leave the delivery to a child
		return nil
	}
	class, said := errs.Unavailable, ""
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		said = printable.String(strings.TrimSpace(string(exit.Stderr[:min(len(exit.Stderr), shownOutput)])))
		if slices.Contains(permanentCodes, exit.ExitCode()) {
			class = errs.Invalid
		}
	}
	return errs.E(class, "", "", "%s: %v: %s", command[0], cmp.Or(ctx.Err(), err), cmp.Or(said, "no message"))
}

// methodMail has a node run its mail command: queuestate.Notice -> nothing.
const methodMail = "queue.mail"

func (s *Server) serveMail(ctx context.Context, _ ids.Node, b, _ []byte) (any, []byte, error) {
	var n queuestate.Notice
	if err := wire.Unmarshal(b, &n); err != nil {
		return nil, nil, err
	}
	return nil, nil, sendMail(ctx, s.cfg.MailCommand, &n)
}
