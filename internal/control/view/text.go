package view

import (
	"os/user"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/unum-os/unum/internal/control/api"
)

// User returns the name of a job's user. seen caches the names of local UIDs.
func User(seen map[uint32]string, j *api.Job) string {
	if j.User != "" {
		return j.User
	}
	return userName(seen, j.Uid)
}

func userName(seen map[uint32]string, uid uint32) string {
	if n, ok := seen[uid]; ok {
		return n
	}
	n := strconv.FormatUint(uint64(uid), 10)
	if u, err := user.LookupId(n); err == nil {
		n = u.Username
	}
	seen[uid] = n
	return n
}

// Command prints an argument vector on one line: what a shell would have to be
// given is quoted, control characters included.
func Command(argv [][]byte) string {
	parts := make([]string, len(argv))
	for i, a := range argv {
		s := string(a)
		plain := s != ""
		for _, c := range s {
			if c == unicode.ReplacementChar || !unicode.IsPrint(c) || strings.ContainsRune(" \t\"'\\$`*?|&;<>(){}[]#~!", c) {
				plain = false
				break
			}
		}
		if !plain {
			s = strconv.Quote(s)
		}
		parts[i] = s
	}
	return strings.Join(parts, " ")
}

// Stamp formats a time in nanoseconds since 1970; it returns "" for 0.
func Stamp(ns int64) string {
	if ns == 0 {
		return ""
	}
	return time.Unix(0, ns).Format(time.RFC3339Nano)
}
