// Package lostfiles reads the changes that a node has kept because they could not be committed, and writes them to a
// new directory as ordinary files. [Restore] is unum lost restore, and runs in that command's process, with the
// caller's rights. The daemon keeps the changes with fs/lostfound.
//
// Restore invents no content: a file that lacks some keeps the suffix .incomplete.
package lostfiles

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/control/api"
)

// Read calls file for each file of a loss, and then piece for each of that file's ranges. Without content, the pieces
// have no data.
func Read(ctx context.Context, c *api.Client, id uint64, content bool, file func(*api.LostFile) error, piece func(*api.ReadLostResponse) error) error {
	parts, err := c.Lost.Read(ctx, &api.ReadLostRequest{Id: id, Content: content})
	for err == nil {
		var p *api.ReadLostResponse
		if p, err = parts.Recv(); err != nil {
			break
		}
		if p.File != nil {
			err = file(p.File)
		} else {
			err = piece(p)
		}
	}
	if err == io.EOF {
		err = nil
	}
	return err
}

// Name returns a file's name for a line of text. A file without a path is named after its inode.
func Name(path string, ino uint64) string {
	if path == "" {
		return fmt.Sprintf("inode-%d", ino)
	}
	if q := strconv.Quote(path); q != `"`+path+`"` || strings.ContainsAny(path, " \t") {
		return q
	}
	return path
}
