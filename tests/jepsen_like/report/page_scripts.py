"""Scripts that tests add to a report."""

import base64
import hashlib


def with_script(html: str, script: str) -> str:
    """Return the page with one more script, which its policy allows as the page's own."""
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    html = html.replace("script-src ", f"script-src &#39;sha256-{digest}&#39; ", 1)
    return html.replace("</body>", f"<script>{script}</script></body>")
