<?php
// A shop in PHP: a session, an upload, a page that streams, and the check that `forwardauth` asks for.

session_start();
$is_post = $_SERVER['REQUEST_METHOD'] === 'POST';
$user = $_SESSION['user'] ?? 'nobody';

switch (parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH)) {
    case '/login':
        setcookie('theme', 'dark');
        if ($is_post) {
            $_SESSION['user'] = $_POST['user'];
            header('Location: /me', true, 303);
        } else {
            echo '<form method=post><input name=user><button>Sign in</button></form>';
        }
        break;
    case '/me':
        echo "<p id=shown>$user</p>";
        break;
    case '/verify':
        if ($user === 'nobody' && $_SERVER['HTTP_X_FORWARDED_URI'] !== '/login') {
            http_response_code(401);
            echo '<p id=shown>Sign in first</p>';
        }
        break;
    case '/upload':
        echo $is_post
            ? '<p id=shown>' . hash_file('sha256', $_FILES['file']['tmp_name']) . '</p>'
            : '<form method=post enctype=multipart/form-data><input type=file name=file><button>Send</button></form>';
        break;
    case '/stream':
        echo '<p id=first>first</p>';
        flush();
        for ($left = 1200; $left > 0 && !file_exists(getenv('FOLDER') . '/go-on'); $left--) {
            usleep(50000);
        }
        echo '<p id=shown>' . ($left > 0 ? 'in time' : 'held back') . '</p>';
        break;
    default:
        http_response_code(404);
}
