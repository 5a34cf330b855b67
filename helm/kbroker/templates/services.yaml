apiVersion: v1
kind: Service
metadata:
  {{- include "kbroker.metadata" (list . "" dict (.Values.service).annotations) | nindent 2 }}
spec:
  selector: {{- include "kbroker.selector" (list . "broker") | nindent 4 }}
  ports:
    - {name: tcp-client, port: 9092, targetPort: client}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kbroker.metadata" (list . "-headless" (dict "app.kubernetes.io/component" "headless") ((.Values.service).headless).annotations) | nindent 2 }}
spec:
  clusterIP: None
  {{- /* Brokers find each other by this name before they are ready, and a broker's own name resolves while it drains. */}}
  publishNotReadyAddresses: true
  selector: {{- include "kbroker.selector" (list . "broker") | nindent 4 }}
  ports:
    - {name: tcp-client, port: 9092, targetPort: client}
    {{- range $listener, $_ := omit (include "kbroker.plan" . | fromYaml).ports "client" "external" }}
    - {name: tcp-{{ $listener }}, port: {{ .port }}, targetPort: {{ .port }}}
    {{- end }}
    - {name: http-admin, port: 9404, targetPort: admin}
