package codec

import (
	"strings"
	"testing"
)

func TestPointerArrivesBesideFieldThatIsKeptBackBehindReference(t *testing.T) {
	payer, part := &login{"a", "secret"}, &invoice{In: yen, Token: "secret"}
	v := invoice{In: euro, Payer: payer, Parts: []*invoice{part}}
	if got := travel(t, v); got.In != euro || got.Parts[0].In != yen || *got.Payer != (login{"a", ""}) {
		t.Errorf("got %+v, want the package's currencies and no secret", got)
	}
	if data, err := encode(t, v); err != nil || strings.Contains(data, "secret") {
		t.Errorf("got %q, error %v", data, err)
	}
	if *payer != (login{"a", "secret"}) || part.Token != "secret" {
		t.Errorf("the encoder has changed its value: %+v, %+v", payer, part)
	}
}
