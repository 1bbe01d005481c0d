package image

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"io/fs"
	"path"
	"strings"

	"github.com/klauspost/compress/zstd"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// maxBytes bounds what one archive or layer decompresses to, and all files of a root together, holes included.
	maxBytes = 256 << 30
	// maxWindow bounds the memory of a zstd stream, in bytes: as much as zstd itself allows unasked.
	maxWindow = 128 << 20
	// piece is how many bytes are read and written at a time. One of zeros only becomes a hole.
	piece = 128 << 10
)

// others are formats that are known and not read, by their first bytes.
var others = []struct{ magic, is, remedy string }{
	{"\xfd7zXZ\x00", "compressed by xz", "unxz"},
	{"\x5d\x00\x00", "compressed by lzma", "unlzma"},
	{"\x04\x22\x4d\x18", "compressed by lz4", "unlz4"},
	{"LZIP", "compressed by lzip", "lzip -d"},
	{"\x1f\x9d", "compressed by compress", "uncompress"},
	{"PK\x03\x04", "a zip archive", "unzip"},
	{"hsqs", "a squashfs image", "unsquashfs"},
}

// A stream is bytes that end with a context, and at maxBytes.
type stream struct {
	ctx        context.Context
	r          io.Reader
	at         int64 // how many were read
	dry        bool  // more were asked for than there are
	compressed bool
	close      func()
}

// reading returns the bytes of s from their beginning.
func reading(ctx context.Context, s *io.SectionReader) *stream {
	return &stream{ctx: ctx, r: io.NewSectionReader(s, 0, s.Size()), close: func() {}}
}

func (s *stream) Read(p []byte) (int, error) {
	if err := s.ctx.Err(); err != nil {
		return 0, err
	}
	n, err := s.r.Read(p)
	if s.at += int64(n); s.at > maxBytes {
		return 0, tooLarge()
	}
	if s.compressed && (err == gzip.ErrHeader || errors.Is(err, zstd.ErrMagicMismatch)) {
		s.r, err = bytes.NewReader(nil), io.EOF // padding, which some tars put behind the compressed data
	}
	s.dry = s.dry || err == io.EOF && n < len(p)
	return n, damaged(err)
}

func tooLarge() error {
	return refuse(errs.TooLarge, "the archive holds more than %d GiB", maxBytes>>30)
}

func cutShort() error {
	return refuse(errs.Corrupt, "the archive ends too early: part of it is missing")
}

// damaged gives words and a class to the error of a decoder.
func damaged(err error) error {
	var said *errs.Error
	var disk *fs.PathError
	switch {
	case err == nil, err == io.EOF, errors.As(err, &said), errors.As(err, &disk):
		return err
	case errors.Is(err, io.ErrUnexpectedEOF):
		return cutShort()
	case errors.Is(err, zstd.ErrWindowSizeExceeded), errors.Is(err, zstd.ErrDecoderSizeExceeded):
		return refuse(errs.TooLarge, "the archive needs more than %d MiB to decompress", maxWindow>>20).WithRemedy("zstd -d --long=31")
	}
	return refuse(errs.Corrupt, "the archive is damaged: %w", err)
}

// decompressed returns the tar that is in s. The caller closes it.
func decompressed(ctx context.Context, s *io.SectionReader) (*stream, error) {
	in := bufio.NewReaderSize(reading(ctx, s), piece)
	b, err := in.Peek(512)
	if err != nil && err != io.EOF {
		return nil, err
	}
	head := string(b)
	out := &stream{ctx: ctx, compressed: true, close: func() {}}
	switch {
	case len(head) == 512 && head[257:262] == "ustar" && isHeader(b): // its first name may look like anything
		out.r, out.compressed = in, false
	case strings.HasPrefix(head, "\x1f\x8b"):
		out.r, err = gzip.NewReader(in)
		return out, damaged(err)
	case strings.HasPrefix(head, "\x28\xb5\x2f\xfd"), len(head) > 4 && head[0]&0xf0 == 0x50 && head[1:4] == "\x2a\x4d\x18":
		z, err := zstd.NewReader(in, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow), zstd.WithDecoderMaxMemory(maxWindow))
		if err != nil {
			return nil, err
		}
		out.r, out.close = z, z.Close
	case strings.HasPrefix(head, "BZh"):
		out.r = bzip2.NewReader(in)
	default:
		for _, o := range others {
			if strings.HasPrefix(head, o.magic) {
				return nil, refuse(errs.NotSupported, "the file is %s; a tar archive must be uncompressed, or compressed by gzip, zstd or bzip2", o.is).WithRemedy("%s first", o.remedy)
			}
		}
		out.r, out.compressed = in, false
	}
	return out, nil
}

// isHeader reports whether a block is the beginning of a tar.
func isHeader(block []byte) bool {
	_, err := tar.NewReader(bytes.NewReader(block)).Next()
	return err != tar.ErrHeader
}

// entries calls do for each entry of a tar, with its name made clean, and reads the stream to its end, where the
// checksum is. A tar that is cut between two entries lacks only its end mark, so that is demanded
// unless a digest has vouched for it.
func entries(s *stream, vouched bool, do func(name string, h *tar.Header, content io.Reader) error) error {
	r := tar.NewReader(s)
	for first := true; ; first = false {
		h, err := r.Next()
		switch {
		case err == io.EOF && s.dry && !vouched && s.at > 0:
			return cutShort()
		case err == io.EOF:
			_, err := io.Copy(io.Discard, s)
			return err
		case first && (err == tar.ErrHeader || err == io.ErrUnexpectedEOF && s.at < 512):
			return refuse(errs.Invalid, "the file is not a tar archive")
		case err != nil && err != tar.ErrInsecurePath:
			return damaged(err)
		case h.Typeflag == tar.TypeXGlobalHeader, h.Typeflag == 'V': // a comment, a label
			continue
		}
		name, err := clean(h.Name)
		if err != nil {
			return err
		}
		if err := do(name, h, r); err != nil {
			return err
		}
	}
}

// clean returns a name of an archive as a path from the root, which itself is ".".
func clean(name string) (string, error) {
	p := path.Clean(strings.TrimLeft(name, "/"))
	if p == ".." || strings.HasPrefix(p, "../") {
		return "", refuse(errs.Invalid, "the path %.200q climbs out of the root", name)
	}
	return p, nil
}

// unpack makes the directory root of an archive, and returns its image, or nil for a plain tar. It may make the file spool.
func unpack(ctx context.Context, content *io.SectionReader, root, spool, processor string) (im *image, err error) {
	c, err := survey(ctx, content)
	if err != nil {
		return nil, err
	}
	if dir := c.layoutBelow(); dir != "" {
		return nil, refuse(errs.Invalid, "the archive has an OCI image in its directory %.200q, not at its top level", dir).WithRemedy("tar -cf image.tar -C DIRECTORY .")
	}
	layers := []layer{{content: content}}
	if c.isImage() {
		if c.compressed {
			f, err := c.spool(ctx, spool)
			if err != nil {
				return nil, err
			}
			defer f.Close()
		}
		if im, err = c.choose(ctx, processor); err != nil {
			return nil, err
		}
		layers = im.layers
	}
	t, err := newTree(ctx, root)
	if err != nil {
		return nil, err
	}
	defer t.close()
	for _, l := range layers {
		if err := t.lay(l.content); err != nil {
			return nil, errs.Wrap(err, "", l.name)
		}
	}
	return im, t.finish()
}
