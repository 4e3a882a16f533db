package status

// EndingToken is a secret that is in use, and will soon be refused. Its holder needs a new one
// before then. There are two kinds:
//
//   - "old": a rotation has replaced the secret, and it was used in the last 15 minutes.
//   - "current": the token expires within 14 days, or within a third of its life if that is less,
//     and it was used in the last 7 days. So a token for 90 days is ending from day 76, and one for
//     3 hours in its last hour.
//
// An expired secret stays in the list as long as its last use is within those 15 minutes or 7 days.
type EndingToken struct {
	Name   string `json:"name"`
	Secret string `json:"secret"`
	EndsAt Stamp  `json:"ends_at"`
	UsedAt Stamp  `json:"used_at"`
}

// OldSecret and CurrentSecret are the values of EndingToken.Secret.
const (
	OldSecret     = "old"
	CurrentSecret = "current"
)
