"""confirm.py URL ACCOUNT submits the provider's forms, as a user would in a browser."""
import re
import sys
from urllib import parse, request

url, account = sys.argv[1:]
browser = request.build_opener(request.ProxyHandler({}), request.HTTPCookieProcessor())
page = browser.open(url).read().decode()
for _ in range(8):
    form = re.search(r'<form[^>]*action="([^"]*)"', page)
    if not form:
        sys.exit(0 if "Success" in page else page)
    fields = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page), login=account, password="any")
    page = browser.open(parse.urljoin(url, form[1]), parse.urlencode(fields).encode()).read().decode()
sys.exit(page)
