// Package sniff finds the host that a client asks for, in an HTTP/1 request or a TLS handshake. It does no I/O.
//
// It is more lenient than a server, so that a request does not hide its host by a harmless irregularity.
package sniff

import (
	"bytes"

	"golang.org/x/crypto/cryptobyte"
)

// Progress says whether further bytes could change the result of Name.
type Progress uint8

// The stages.
const (
	Unrecognized Progress = iota // the bytes are too few to show the protocol
	Incomplete                   // they begin a request or a handshake, whose host may follow
	Done
)

// Name returns the host in a client's first bytes, as the client wrote it. It is empty if the client names none, or
// speaks another protocol.
func Name(b []byte) (string, Progress) {
	if len(b) > 0 && b[0] == recordHandshake {
		return serverName(b)
	}
	return requestHost(bytes.TrimLeft(b, "\r\n"))
}

// Hosts returns the hosts of whatever looks like an HTTP/1 request in b, which may begin and end anywhere.
func Hosts(b []byte) (hosts []string) {
	inHeader := false
	for line := range bytes.Lines(b) {
		if host, ok := hostField(line); ok && inHeader {
			hosts = append(hosts, host)
		} else if target, ok := requestTarget(line); ok {
			if host, absolute := authority(target); absolute {
				hosts = append(hosts, host)
			}
			inHeader = true
		} else if len(bytes.TrimSpace(line)) == 0 {
			inHeader = false
		}
	}
	return hosts
}

// maxMethod bounds the length of an HTTP method. The longest registered one has 17 letters.
const maxMethod = 24

func requestHost(b []byte) (string, Progress) {
	afterMethod := bytes.TrimLeft(b, "ABCDEFGHIJKLMNOPQRSTUVWXYZ-")
	switch method := len(b) - len(afterMethod); {
	case method > maxMethod, len(afterMethod) > 0 && (method == 0 || afterMethod[0] != ' '):
		return "", Done
	case len(afterMethod) < 2:
		return "", Unrecognized
	case bytes.IndexByte([]byte("/*hH"), afterMethod[1]) < 0: // a path, the whole server, or a URL
		return "", Done
	}
	line, header, complete := bytes.Cut(b, []byte("\n"))
	if !complete {
		return "", Incomplete
	}
	target, ok := requestTarget(line)
	if host, absolute := authority(target); !ok || absolute { // a URL overrides the Host field
		return host, Done
	}
	for line := range bytes.Lines(header) {
		if line[len(line)-1] != '\n' {
			break
		}
		if host, ok := hostField(line); ok || len(bytes.TrimSpace(line)) == 0 {
			return host, Done
		}
	}
	return "", Incomplete
}

// requestTarget returns the target if line is the first of an HTTP/1 request.
func requestTarget(line []byte) (target []byte, ok bool) {
	line = bytes.TrimRight(line, "\r\n")
	if !bytes.HasSuffix(line, []byte(" HTTP/1.1")) && !bytes.HasSuffix(line, []byte(" HTTP/1.0")) {
		return nil, false
	}
	line = line[:len(line)-len(" HTTP/1.1")]
	return line[bytes.LastIndexByte(line, ' ')+1:], true
}

// authority returns the host of a target that is a URL.
func authority(target []byte) (host string, absolute bool) {
	_, rest, absolute := bytes.Cut(target, []byte("://"))
	if !absolute || target[0] == '/' {
		return "", false
	}
	if end := bytes.IndexAny(rest, "/?#"); end >= 0 {
		rest = rest[:end]
	}
	return string(rest[bytes.LastIndexByte(rest, '@')+1:]), true
}

func hostField(line []byte) (host string, ok bool) {
	const name = "host:"
	if len(line) < len(name) || !bytes.EqualFold(line[:len(name)], []byte(name)) {
		return "", false
	}
	return string(bytes.TrimSpace(line[len(name):])), true
}

// The numbers of TLS, from RFC 8446 and RFC 6066.
const (
	recordHandshake     = 22
	recordMajorVersion  = 3
	messageClientHello  = 1
	extensionServerName = 0
	nameTypeHost        = 0
	versionAndRandom    = 2 + 32 // bytes
)

// serverName reads a ClientHello, which may span several records.
func serverName(b []byte) (string, Progress) {
	if len(b) < 2 {
		return "", Unrecognized
	}
	var joined []byte
	for records := cryptobyte.String(b); len(records) >= 2; {
		if records[0] != recordHandshake || records[1] != recordMajorVersion {
			return "", Done
		}
		var fragment, hello cryptobyte.String
		if !records.Skip(3) || !records.ReadUint16LengthPrefixed(&fragment) {
			break
		}
		if joined = append(joined, fragment...); len(joined) == 0 || joined[0] != messageClientHello {
			return "", Done
		}
		if message := cryptobyte.String(joined[1:]); message.ReadUint24LengthPrefixed(&hello) {
			return nameInHello(hello), Done
		}
	}
	return "", Incomplete
}

func nameInHello(hello cryptobyte.String) string {
	var sessionID, ciphers, compressions, extensions, data, names, name cryptobyte.String
	if !hello.Skip(versionAndRandom) || !hello.ReadUint8LengthPrefixed(&sessionID) || !hello.ReadUint16LengthPrefixed(&ciphers) ||
		!hello.ReadUint8LengthPrefixed(&compressions) || !hello.ReadUint16LengthPrefixed(&extensions) {
		return ""
	}
	var extension uint16
	var nameType uint8
	for extensions.ReadUint16(&extension) && extensions.ReadUint16LengthPrefixed(&data) {
		if extension == extensionServerName && data.ReadUint16LengthPrefixed(&names) && names.ReadUint8(&nameType) &&
			nameType == nameTypeHost && names.ReadUint16LengthPrefixed(&name) {
			return string(name)
		}
	}
	return ""
}
