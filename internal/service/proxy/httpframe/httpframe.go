// Package httpframe finds the moments at which a TCP connection is between two HTTP/1.1 exchanges.
//
// It only observes. On anything that it does not fully understand, such as another protocol, an upgrade, pipelining
// or an ambiguous length, it gives up for good, and the connection never counts as idle again.
package httpframe

import (
	"bytes"
	"strconv"
)

// maxLine bounds the bytes that are kept of a line that arrives in pieces.
const maxLine = 16 << 10

// A Tracker follows one connection. The zero value is that of a new connection.
type Tracker struct {
	request, response message
	head              bool // the request's method is HEAD
	stopped           bool
}

type phase uint8

const (
	startLine phase = iota
	header
	body
	chunkSize
	chunkData
	chunkEnd
	trailer
	complete
)

type message struct {
	phase          phase
	partial        []byte // the start of a line
	left           uint64 // bytes of the body or chunk
	status         uint64 // 0 for a request
	sized, chunked bool
}

func (m *message) begun() bool { return m.phase != startLine || len(m.partial) > 0 }

// Idle reports whether every request so far has been answered completely, and nothing else was sent.
func (t *Tracker) Idle() bool { return !t.stopped && !t.request.begun() }

// Stopped reports whether the tracker has given up on the connection.
func (t *Tracker) Stopped() bool { return t.stopped }

// Stop gives up on the connection.
func (t *Tracker) Stop() { *t = Tracker{stopped: true} }

// Request takes the next bytes from the client.
func (t *Tracker) Request(b []byte) { t.feed(&t.request, b) }

// Response takes the next bytes from the server. It returns the offset in b at which a field can be added to the
// header of a final response, or -1.
func (t *Tracker) Response(b []byte) int {
	if len(b) > 0 && t.request.phase <= header {
		t.Stop()
	}
	at := t.feed(&t.response, b)
	if t.response.phase == complete {
		*t = Tracker{stopped: t.request.phase != complete}
	}
	return at
}

func (t *Tracker) feed(m *message, b []byte) (headerEnd int) {
	headerEnd = -1
	for at := 0; at < len(b) && !t.stopped; {
		rest := b[at:]
		if m.phase == body || m.phase == chunkData {
			at += m.skip(len(rest))
			continue
		}
		n := bytes.IndexByte(rest, '\n') + 1
		if n == 0 && m.phase != complete && len(m.partial)+len(rest) <= maxLine {
			m.partial = append(m.partial, rest...)
			break
		}
		line, was := rest[:n], m.phase
		if len(m.partial) > 0 {
			line, m.partial = append(m.partial, line...), nil
		}
		if text, ok := bytes.CutSuffix(line, []byte("\r\n")); !ok || len(line) > maxLine || !t.line(m, text) {
			t.Stop()
			return -1
		}
		if was == header && m.phase > header && n == len(line) {
			headerEnd = at
		}
		at += n
	}
	return headerEnd
}

// skip consumes up to n bytes of content, and returns how many.
func (m *message) skip(n int) int {
	taken := min(uint64(n), m.left)
	if m.left -= taken; m.left == 0 && m.phase == body {
		m.phase = complete
	} else if m.left == 0 {
		m.phase = chunkEnd
	}
	return int(taken)
}

// line takes a line without its end, and reports whether it was understood.
func (t *Tracker) line(m *message, line []byte) (ok bool) {
	switch m.phase {
	case startLine:
		if m.phase = header; m == &t.request {
			method, _, _ := bytes.Cut(line, []byte(" "))
			t.head = string(method) == "HEAD"
			return string(method) != "CONNECT" && bytes.HasSuffix(line, []byte(" HTTP/1.1"))
		}
		rest, known := bytes.CutPrefix(line, []byte("HTTP/1.1 "))
		code, _, _ := bytes.Cut(rest, []byte(" "))
		m.status, ok = number(code, 10)
		return known && ok && m.status >= 100 && m.status != 101
	case header:
		if len(line) > 0 {
			return m.field(line)
		}
		return m.endHeader(t.head)
	case chunkSize:
		size, _, _ := bytes.Cut(line, []byte(";"))
		m.left, ok = number(size, 16)
		if m.phase = chunkData; m.left == 0 {
			m.phase = trailer
		}
		return ok
	case chunkEnd:
		m.phase = chunkSize
		return len(line) == 0
	case trailer:
		if len(line) == 0 {
			m.phase = complete
		}
		return true
	}
	return false
}

func (m *message) field(line []byte) bool {
	name, value, ok := bytes.Cut(line, []byte(":"))
	if !ok || len(name) == 0 || name[0] <= ' ' || name[len(name)-1] <= ' ' {
		return false
	}
	first := !m.sized && !m.chunked
	switch value = bytes.TrimSpace(value); {
	case is(name, "content-length"):
		m.sized = true
		m.left, ok = number(value, 10)
		return ok && first
	case is(name, "transfer-encoding"):
		m.chunked = true
		return is(value, "chunked") && first
	case is(name, "connection"):
		return !bytes.Contains(bytes.ToLower(value), []byte("close"))
	case is(name, "authorization"): // these schemes authenticate the connection, not the request
		scheme, _, _ := bytes.Cut(value, []byte(" "))
		return !is(scheme, "ntlm") && !is(scheme, "negotiate")
	}
	return true
}

// endHeader decides where the message ends, by RFC 9112, section 6.3.
func (m *message) endHeader(head bool) bool {
	switch response := m.status != 0; {
	case response && m.status < 200: // the final response follows
		*m = message{}
	case response && (head || m.status == 204 || m.status == 304):
		m.phase = complete
	case m.chunked:
		m.phase = chunkSize
	case m.left > 0:
		m.phase = body
	case response && !m.sized: // it ends with the connection
		return false
	default:
		m.phase = complete
	}
	return true
}

func is(b []byte, word string) bool { return len(b) == len(word) && bytes.EqualFold(b, []byte(word)) }

func number(b []byte, base int) (uint64, bool) {
	n, err := strconv.ParseUint(string(b), base, 63)
	return n, err == nil
}
