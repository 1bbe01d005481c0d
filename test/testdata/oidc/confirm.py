"""confirm.py URL ACCOUNT submits the provider's forms, as a user would in a browser.

If the provider then sends the browser to another site, it prints that address and does not go there.
"""
import re
import sys
from typing import Any
from urllib import parse, request

url, account = sys.argv[1:]


class StopAtRedirect(request.BaseHandler):
    def http_request(self, req: request.Request) -> Any:
        print(req.full_url)
        sys.exit(0)


browser = request.build_opener(request.ProxyHandler({}), request.HTTPCookieProcessor(), StopAtRedirect())
page = browser.open(url).read().decode()
for _ in range(8):
    form = re.search(r'<form[^>]*action="([^"]*)"', page)
    if not form:
        sys.exit(0 if "Success" in page else page)
    fields = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page), login=account, password="any")
    page = browser.open(parse.urljoin(url, form[1]), parse.urlencode(fields).encode()).read().decode()
sys.exit(page)
