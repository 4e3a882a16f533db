"""A sign-up service: PUT, GET and DELETE /EMAIL. Its arguments are its port and the nodes."""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

from onced import DuplicateResource, NotFound, Onced, OncedError

onced = Onced(sys.argv[2:])


def serve(method, email):
    try:
        user = onced.create_resource({"email": email}) if method == "PUT" else onced.find_resource("lower(trim(email))", email)
        if method == "DELETE":
            onced.delete_resource(user.id)
        return 200, user.id
    except DuplicateResource as error:
        return 409, error.resource_id
    except NotFound:
        return 404, ""
    except OncedError as error:
        return 500, str(error)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        status, text = serve(self.command, unquote(self.path[1:]))
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(text.encode())

    do_PUT = do_DELETE = do_GET


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
