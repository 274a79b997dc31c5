package v2

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"quorate/tests/harness"
)

// TestTheQuotaHoldsForTheTree fills a member through the v2 API. It must refuse what is beyond its quota, tell why, and take keys again
// when others were deleted.
func TestTheQuotaHoldsForTheTree(t *testing.T) {
	t.Parallel()
	server := harness.Single(t, harness.Programs(t).Server, "--quota-backend-bytes=20000000")
	put := func(number int) (status int, answer string) {
		form := url.Values{"value": {strings.Repeat("v", 1_000_000)}}.Encode()
		answer = ask(server, request{method: "PUT", path: fmt.Sprint("/v2/keys/large/", number), form: form})
		_, err := fmt.Sscan(answer, &status)
		harness.Must(t, err)
		return status, answer
	}
	for number := range 40 {
		status, answer := put(number)
		if status == 201 {
			continue
		}
		if number < 15 || number > 20 || !strings.Contains(answer, "database space exceeded") {
			t.Errorf("key %d: %s", number, answer)
		}
		break
	}
	if status, _ := put(41); status == 201 {
		t.Error("a key beyond the quota was taken")
	}
	ask(server, request{method: "DELETE", path: "/v2/keys/large?recursive=true"})
	if status, answer := put(0); status != 201 {
		t.Errorf("behind the deletion: %s", answer)
	}
}
