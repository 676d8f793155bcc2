package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strings"
)

// maxAnswer protects against a URL that is an endless stream. It is arbitrary, and far above the answer
// of a large cluster.
const maxAnswer = 256 << 20

const exampleURL = "http://10.0.0.5:6060/debug/peercache/"

// A page is the page of package status at one process.
type page struct {
	url    *url.URL
	answer []byte // the JSON of the last request
}

// newPage says what is wrong with an address. It does not repeat the address, which may have a password.
func newPage(address string) (*page, error) {
	var fault string
	u, err := url.Parse(address)
	switch {
	case !strings.Contains(address, "://"):
		fault = "put http:// before it"
	case err != nil:
		fault = "its host or port is malformed, or it has a character that needs escaping"
	case u.Scheme != "http" && u.Scheme != "https":
		fault = "it begins with " + u.Scheme + "://"
	case u.Host == "":
		fault = "it has no host"
	default:
		return &page{url: u}, nil
	}
	return nil, fmt.Errorf("the address is no http or https URL: %s; an example is %s", fault, exampleURL)
}

// send sends a request to the page and decodes the answer.
func (p *page) send(ctx context.Context, method string, params url.Values, answer any) error {
	u := *p.url
	query := u.Query() // may have a token for a login
	for _, name := range []string{"cache", "key", "format"} {
		query.Del(name) // in an address that was copied from a browser
	}
	var body io.Reader = http.NoBody
	if method == http.MethodPost {
		body = strings.NewReader(params.Encode())
	} else {
		maps.Copy(query, params)
	}
	u.RawQuery = query.Encode()
	req, err := http.NewRequestWithContext(ctx, method, u.String(), body)
	if err != nil {
		return err
	}
	req.Header.Set("Accept", "application/json")
	if method == http.MethodPost {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil { // a url.Error, whose own text has the query
		return fmt.Errorf("the page does not answer: check the scheme, host and port of %s: %w", redacted(u), errors.Unwrap(err))
	}
	defer resp.Body.Close()
	if resp.Request.Method != method { // most redirects turn a POST into a GET
		undone := "removed"
		if params.Has("verify") {
			undone = "verified"
		}
		return fmt.Errorf("nothing was %s: the request was redirected: try %s", undone, redacted(*resp.Request.URL))
	}
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusAccepted {
		return p.refusal(resp)
	}
	if p.answer, err = io.ReadAll(io.LimitReader(resp.Body, maxAnswer)); err != nil {
		return fmt.Errorf("the answer is incomplete: %w", err)
	}
	if err := json.Unmarshal(p.answer, answer); err != nil {
		return p.isOther("the answer is not its JSON: " + err.Error())
	}
	return nil
}

func (p *page) refusal(resp *http.Response) error {
	start, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10)) // as much as has arrived
	text := strings.TrimSpace(string(start))
	switch {
	case resp.StatusCode == http.StatusNotFound && !strings.HasPrefix(text, "there is no cache"):
		return p.isOther(resp.Status)
	case text == "the form needs one of key, prefix, and clear=all": // as v0.1.0, which has no verify, answers it
		return fmt.Errorf("%s: %s; to verify, use the page of a process with a later release of peercache", resp.Status, text)
	case resp.StatusCode == http.StatusUnauthorized:
		return errors.New(resp.Status + ": put the right user and password into the URL, as in http://user:password@host/")
	default:
		return fmt.Errorf("%s: %s", resp.Status, text)
	}
}

// isOther returns the error for a URL at which something else answers.
func (p *page) isOther(sign string) error {
	return fmt.Errorf("%s is not the page of package status (%s): use the port and the path at which the program mounts status.Handler, as in %s",
		redacted(*p.url), sign, exampleURL)
}

// redacted returns an address for an error, without its password and its query, which may have a token.
func redacted(u url.URL) string {
	u.RawQuery = ""
	return u.Redacted()
}
