{{/* The warnings of NOTES.txt: values that are allowed, but may not do what the user expects. */}}
{{- define "onced.warnings" -}}
{{- $gateway := .Values.gateway -}}
{{- if eq (toString .Values.enabled) "false" }}
WARNING: enabled=false has no effect here. It works only as the `condition` of a dependency in a parent chart.
{{ end -}}
{{- if (.Values.podLabels).app }}
WARNING: podLabels.app is ignored, because the chart's selectors use that label.
{{ end -}}

{{- if $gateway.service -}}
  {{- $needed := include "onced.gracePeriod" $gateway.config | int -}}
  {{- if lt (int ($gateway.terminationGracePeriodSeconds | default $needed)) $needed }}
WARNING: gateway.terminationGracePeriodSeconds is {{ int $gateway.terminationGracePeriodSeconds }}, and the configured timeouts need {{ $needed }}. Requests that
are in flight when Kubernetes kills a pod have an unknown outcome. Remove the value, or raise it.
{{ end -}}
  {{- if ne ($gateway.container.restartPolicy | default "Always") "Always" }}
WARNING: gateway.container.restartPolicy is ignored. The service runs as a native sidecar container, which needs Always.
{{ end -}}
{{- else if not .Values.restore -}}
  {{- with include "onced.enlargeCommands" . }}
WARNING: some volumes are smaller than storage.size. To enlarge them:
{{ . }}
{{ end -}}
  {{- range $i := untilStep (int .Values.replicas) (add .Values.replicas 2 | int) 1 -}}
    {{- $next := printf "%s-%d" (include "onced.name" $) $i -}}
    {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" $next) }}
WARNING: {{ $next }} has a volume, but no pod with these values. It counts towards the quorum until you run
`onced node remove {{ $next }}`. After that, run `kubectl delete pvc data-{{ $next }}`.
{{ end -}}
  {{- end -}}
{{- end -}}

{{- with $pod := include "onced.installedPod" . | fromYaml -}}
  {{- $image := include "onced.image" $ -}}
  {{- if and $.Values.image.digest (hasSuffix (toString $.Values.image.digest) $pod.image) (ne $image $pod.image) }}
WARNING: the image's name has changed, but image.digest has not, so the pods still run the same binary.
{{ end -}}
  {{- $config := (empty $gateway.service | ternary $.Values $gateway).config | default dict -}}
  {{- range $setting, $_ := $pod.config -}}
    {{- if not (hasKey $config $setting) }}
WARNING: this upgrade removed the setting {{ $setting }}, which returns to its default.
{{ end -}}
  {{- end -}}
  {{- with $pod.env.ONCED_NODES -}}
    {{- $shared := false -}}
    {{- range splitList "," . }}{{ $shared = or $shared (has . $gateway.nodes) }}{{ end -}}
    {{- if not $shared }}
WARNING: all addresses in gateway.nodes have changed, from {{ . }}.
If the new ones belong to another cluster, it lacks the existing idempotency keys, so retries run again.
{{ end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
