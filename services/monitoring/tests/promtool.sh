#!/usr/bin/env bash
# Lets Prometheus parse and test the queries of the dashboard and the alert rules. The argument is
# the path of `promtool`.
set -euo pipefail
promtool=${1:-promtool} tests=$(dirname "$0")

# Prints a rule for each query of the dashboard, with the title of its panel as a label. The
# arguments are the name of the rules, and the value of the variable `group`.
panels() {
  grep -oE '"(title|expr)": *"([^"\\]|\\.)*"' "$tests/../grafana.json" |
    sed "s/[$]__rate_interval/5m/g; s/[$]group/$2/g" |
    awk -v name="$1" '
      /^"title"/ { title = $0; next }
      { print "  {record: " name ", labels: {" title ", query: \"" NR "\"}, " $0 "}," }'
}

dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT
cp "$tests/dashboard.yml" "$dir"
{
  echo 'groups: [{name: dashboard, rules: ['
  panels all_groups '.*'
  panels group_7 7
  echo '  ]}]'
} >"$dir/panels.yml"

"$promtool" check rules "$dir/panels.yml" "$tests/../alerts.yml"
"$promtool" test rules "$dir/dashboard.yml" "$tests/alerts.yml" "$tests/every_alert.yml" "$tests/aggregated.yml"
