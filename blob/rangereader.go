package blob

import "io"

// A rangeRequest asks a server for a range of one version of a file. It returns the body from offset on, and the number
// of bytes that the server has announced, from 1 to length.
type rangeRequest func(offset, length int64) (body io.ReadCloser, announced int64, err error)

// A rangeReader reads a range of a file. A server may send less than it was asked for, if it says so in Content-Range
// (RFC 9110, section 15.3.7). The reader then asks for the rest.
type rangeReader struct {
	request rangeRequest
	body    io.ReadCloser // of the last response
	offset  int64         // in the file, of the next byte to read
	bodyEnd int64         // in the file, of the byte after those that the last response has announced
	end     int64         // in the file, of the byte after the range
}

// openRange makes the first request for a range, and returns a reader of all of it.
func openRange(offset, length int64, request rangeRequest) (io.ReadCloser, error) {
	r := &rangeReader{request: request, offset: offset, end: offset + length}
	if err := r.requestRest(); err != nil {
		return nil, err
	}
	return r, nil
}

func (r *rangeReader) requestRest() error {
	body, announced, err := r.request(r.offset, r.end-r.offset)
	if err == nil {
		r.body, r.bodyEnd = body, r.offset+announced
	}
	return err
}

// Read returns io.EOF at the end of the range, and also if a body ends before the bytes that it has announced. The caller
// knows the length, and tells the two apart.
func (r *rangeReader) Read(p []byte) (int, error) {
	if r.offset == r.end {
		return 0, io.EOF
	}
	if r.offset == r.bodyEnd {
		r.body.Close()
		if err := r.requestRest(); err != nil {
			return 0, err
		}
	}
	n, err := r.body.Read(p[:min(int64(len(p)), r.bodyEnd-r.offset)])
	r.offset += int64(n)
	if err == io.EOF && r.offset == r.bodyEnd {
		err = nil
	}
	return n, err
}

func (r *rangeReader) Close() error { return r.body.Close() }
