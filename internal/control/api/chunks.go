package api

import "slices"

const (
	// MaxDefinitions bounds the document with a cluster's definitions, in bytes. The largest queue fits.
	MaxDefinitions = 3 << 29
	// chunkSize is how many bytes a ChunkWriter puts into one message.
	chunkSize = MaxRequest / 2
)

// ChunkWriter is an io.Writer that sends its bytes in messages of a stream.
type ChunkWriter func(data []byte) error

func (send ChunkWriter) Write(b []byte) (n int, _ error) {
	for chunk := range slices.Chunk(b, chunkSize) {
		if err := send(chunk); err != nil {
			return n, err
		}
		n += len(chunk)
	}
	return n, nil
}

// ChunkReader is an io.Reader of the bytes in a stream's messages.
type ChunkReader struct {
	Rest []byte                 // is read first
	Next func() ([]byte, error) // receives a message
	err  error
}

func (r *ChunkReader) Read(b []byte) (int, error) {
	for len(r.Rest) == 0 {
		if r.err != nil {
			return 0, r.err
		}
		r.Rest, r.err = r.Next()
	}
	n := copy(b, r.Rest)
	r.Rest = r.Rest[n:]
	return n, nil
}
